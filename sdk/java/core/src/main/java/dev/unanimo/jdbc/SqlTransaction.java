package dev.unanimo.jdbc;

import dev.unanimo.context.Failure;
import dev.unanimo.context.Failure.Cause;
import dev.unanimo.context.Scope;
import java.sql.SQLException;
import java.util.Optional;
import java.util.Set;

/**
 * The SQL transactions of one connection. Within a scope each statement runs in a joined or in a read-only one, so none
 * commits locally. The first statement decides which, because JDBC has no call that begins a transaction.
 */
final class SqlTransaction {
    private sealed interface State {
    }

    private enum Unjoined implements State {
        /** No statement has run. */
        IDLE,
        /** The application has ended its transaction within a scope, and has not begun another. A late flush must fail. */
        ENDED,
        /** The transaction began outside of any scope. */
        LOCAL,
    }

    /** The server refuses writes. */
    private record ReadOnly(Dialect.Reading reading) implements State {
    }

    private record Joined(Scope scope, Dialect.Branch branch) implements State {
    }

    /** The state of the servers, and that of Connector/J, which refuses a write in a read-only session by itself. */
    private static final Set<String> WRITE_IN_READ_ONLY = Set.of("25006", "S1009");
    /** The server has kept a statement from ending the SQL transaction. On MySQL and MariaDB that carries on. */
    private static final Set<String> REFUSED_ENDING = Set.of("XAE07", "2D000");
    private static final String OWN_CONNECTION = "give the work outside its own connection, as REQUIRES_NEW does";

    private final Lease lease;
    private final String participant;
    private final Optional<Scope> origin = Scope.current();
    private State state = Unjoined.IDLE;
    private boolean autoCommit;
    private boolean readOnly;

    SqlTransaction(Lease lease, String participant) throws SQLException {
        this.lease = lease;
        this.participant = participant;
        this.autoCommit = lease.get().getAutoCommit();
    }

    boolean isAutoCommit() {
        return autoCommit;
    }

    void beforeSetAutoCommit(boolean next) throws SQLException {
        if (next != autoCommit && state instanceof Joined joined) {
            prepare(joined);
        } else if (next != autoCommit) {
            refuseLocalCommit();
            endReadOnly("commit");
            state = Unjoined.IDLE;
        } else if (state == Unjoined.ENDED) {
            state = Unjoined.IDLE;
        }
        autoCommit = next;
    }

    /** Drivers refuse some setters within an SQL transaction, and the application knows of none in autocommit. */
    void beforeSetter() {
        endReadOnlyStatement("commit");
    }

    void setReadOnly(boolean next) {
        beforeSetter();
        readOnly = next;
        if (next) {
            scope().ifPresent(Scope::markReadOnly);
        }
    }

    /** Refuses SQL that would end the joined or read-only transaction, and so let the next statement escape. */
    void checkText(String sql) throws SQLException {
        var scope = scope();
        if (scope.isPresent() && dialect().escapes(sql)) {
            throw forbid(scope.get(), "SQL cannot begin or end a transaction here, or make it writable: use "
                    + "setAutoCommit(false) and commit()");
        }
    }

    void beforeStatement() throws SQLException {
        endReadOnlyStatement("commit");
        if (state instanceof Joined(var owner, var _) && !Scope.currentOr(Optional.of(owner)).equals(Optional.of(owner))) {
            throw forbid(owner, "code outside of the transaction has used its joined connection: " + OWN_CONNECTION);
        }
        if (state instanceof Joined || state instanceof ReadOnly) {
            return;
        }
        var scope = scope();
        if (scope.isEmpty()) {
            state = autoCommit ? Unjoined.IDLE : Unjoined.LOCAL;
        } else if (state == Unjoined.LOCAL) {
            throw forbid(scope.get(), "this SQL transaction began before the Unanimo transaction: begin it inside");
        } else if (state == Unjoined.IDLE && !autoCommit && !readOnly) {
            join(scope.get());
        } else {
            state = new ReadOnly(dialect().beginReadOnly(lease.get(), autoCommit));
        }
    }

    /** Records what a failed statement means for the scope, even if the application ignores it. Returns what to throw. */
    SQLException afterError(SQLException error) {
        var scope = scope();
        if (scope.isEmpty()) {
            return error;
        }
        try {
            boolean refusedWrite = state instanceof ReadOnly && WRITE_IN_READ_ONLY.contains(String.valueOf(error.getSQLState()));
            if (refusedWrite) {
                error = (SQLException) forbid(scope.get(), "a write outside of the joined transaction was refused: make it in "
                        + "a @Transactional method, or between setAutoCommit(false) and commit()").initCause(error);
            } else if (REFUSED_ENDING.contains(String.valueOf(error.getSQLState()))) {
                scope.get().fail(new Failure(Cause.FAILED, participant, "a statement has tried to end its SQL transaction, "
                        + "as DDL or a procedure may: run it in Unanimo.outside (" + firstLine(error) + ")"));
            } else if (dialect().isBusy(error)) {
                scope.get().fail(new Failure(Cause.BUSY, participant, firstLine(error)));
            }
            endReadOnlyStatement("rollback");
        } catch (SQLException e) {
            error.addSuppressed(e);
        }
        return error;
    }

    /** Drivers add lines that quote statements and rows, which the caller must not see. */
    private static String firstLine(SQLException error) {
        return String.valueOf(error.getMessage()).lines().findFirst().orElse("");
    }

    void commit() throws SQLException {
        if (state instanceof Joined joined) {
            prepare(joined);
            return;
        }
        refuseLocalCommit();
        endReadOnly("commit");
        if (!lease.isVacant()) {
            lease.get().commit();
            ended();
        }
    }

    void rollBack() throws SQLException {
        var failure = Failure.unspecified("the service has rolled back");
        if (state instanceof Joined joined) {
            abandon(joined, failure);
            return;
        }
        // An ORM may roll back before its first flush, and has lost its changes all the same.
        if (state == Unjoined.IDLE && !autoCommit && !readOnly) {
            scope().ifPresent(scope -> scope.fail(failure));
        }
        endReadOnly("rollback");
        if (!lease.isVacant()) {
            lease.get().rollback();
            ended();
        }
    }

    /** Leaves nothing of a scope on the connection, before the pool gets it back. */
    void beforeClose() {
        if (state instanceof Joined joined) {
            abandon(joined, Failure.unspecified("a joined connection was closed without commit()"));
        }
        // On PostgreSQL a rollback would undo a SET, which in autocommit the application takes for done.
        endReadOnly(autoCommit ? "commit" : "rollback");
        state = Unjoined.IDLE;
    }

    /** A connection that was taken within a scope stays in it on a thread that has none. */
    private Optional<Scope> scope() {
        return state instanceof Joined joined ? Optional.of(joined.scope()) : Scope.currentOr(origin.filter(Scope::isOpen));
    }

    private Dialect dialect() throws SQLException {
        return Dialect.of(lease.get());
    }

    /** A flush within {@code Unanimo.outside} may have taken the scope's own changes into a local transaction. */
    private void refuseLocalCommit() throws SQLException {
        var scope = scope();
        if (state == Unjoined.LOCAL && scope.isPresent()) {
            var error = forbid(scope.get(), "this SQL transaction began outside of the Unanimo transaction, and would commit "
                    + "apart from it: " + OWN_CONNECTION);
            state = Unjoined.ENDED;
            lease.get().rollback();
            throw error;
        }
    }

    private void ended() {
        if (!autoCommit) {
            state = scope().isPresent() ? Unjoined.ENDED : Unjoined.IDLE;
        }
    }

    /** In autocommit, each statement has its own read-only transaction, which stays open while its rows are read. */
    private void endReadOnlyStatement(String sql) {
        if (autoCommit) {
            endReadOnly(sql);
        }
    }

    private void endReadOnly(String sql) {
        if (state instanceof ReadOnly(var reading)) {
            state = autoCommit ? Unjoined.IDLE : Unjoined.ENDED;
            try {
                reading.end(sql);
            } catch (SQLException _) {
                lease.discard();
            }
        }
    }

    private void join(Scope scope) throws SQLException {
        var dialect = dialect();
        var joined = new Joined(scope, dialect.branch(lease.get(), scope.context(), participant));
        if (!scope.beginBranch(participant)) {
            throw tooLate();
        }
        try {
            joined.branch().join();
            state = joined;
        } catch (SQLException e) {
            throw abandon(joined, dialect, e);
        }
    }

    private void prepare(Joined joined) throws SQLException {
        var dialect = dialect();
        String ticket;
        try {
            ticket = joined.branch().prepare();
        } catch (SQLException e) {
            if (dialect.isDeferredCheck(e)) {
                String text = "a deferred constraint or trigger has failed with " + e.getSQLState();
                abandon(joined, new Failure(Cause.FAILED, participant, text));
                throw e;
            }
            throw abandon(joined, dialect, e);
        }
        state = Unjoined.ENDED;
        if (!joined.branch().detach()) {
            lease.discard();
        }
        if (!joined.scope().endBranch(participant, ticket)) {
            throw tooLate();
        }
    }

    private SQLException abandon(Joined joined, Dialect dialect, SQLException error) {
        String text = dialect.explain(error);
        abandon(joined, new Failure(dialect.isBusy(error) ? Cause.BUSY : Cause.FAILED, participant, text));
        return new SQLException(text, error.getSQLState(), error.getErrorCode(), error);
    }

    private void abandon(Joined joined, Failure failure) {
        joined.scope().failBranch(participant, failure);
        state = Unjoined.ENDED;
        try {
            joined.branch().rollBack();
        } catch (SQLException _) {
            lease.discard();
        }
    }

    private SQLException forbid(Scope scope, String text) {
        scope.fail(new Failure(Cause.FAILED, participant, text));
        return new SQLException("unanimo: " + text, "25000");
    }

    private static SQLException tooLate() {
        return new SQLException("unanimo: this process has finished its part of the transaction: wait for all tasks "
                + "before you return, or run this one in Unanimo.outside", "25000");
    }
}
