package dev.unanimo.jdbc;

import dev.unanimo.context.Context;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Optional;
import java.util.Set;

/** PostgreSQL, where a ticket names a prepared transaction. */
record Postgres() implements Dialect {
    private static final Set<String> BUSY = Set.of("55P03", "40P01", "40001");

    @Override
    public Branch branch(Connection connection, Context context, String participant) {
        return new Branch() {
            private String name;

            @Override
            public void join() throws SQLException {
                try (var join = connection.prepareStatement("select unanimo_join(?, ?)")) {
                    join.setString(1, context.header(context.remainingMillis()));
                    join.setString(2, participant);
                    try (var row = join.executeQuery()) {
                        row.next();
                        name = row.getString(1);
                    }
                }
            }

            @Override
            public String prepare() throws SQLException {
                // In a failed transaction a prepare alone would roll back, and report success.
                Dialect.execute(connection, "close unanimo_guard; prepare transaction '" + name.replace("'", "''") + "'");
                return name.substring(name.lastIndexOf('/') + 1);
            }

            @Override
            public boolean detach() {
                return true;
            }

            @Override
            public void rollBack() throws SQLException {
                connection.rollback();
            }
        };
    }

    @Override
    public Optional<String> beginReadOnly(Connection connection, boolean autoCommit) throws SQLException {
        Dialect.execute(connection, autoCommit ? "begin read only" : "set transaction read only");
        return Optional.empty();
    }

    @Override
    public String send() {
        return "select unanimo_send(?, ?, ?, ?)";
    }

    @Override
    public boolean isBusy(SQLException error) {
        return BUSY.contains(String.valueOf(error.getSQLState()));
    }

    @Override
    public String explain(SQLException error) {
        return switch (String.valueOf(error.getSQLState())) {
            case "42883" -> Dialect.noAgent(error);
            case "25P02" -> "an SQL error was swallowed in the joined transaction: let it propagate, or use a savepoint";
            case "34000" -> "the joined transaction was ended by an SQL statement: end it with Connection.commit()";
            case "0A000" -> "NOTIFY, LISTEN, temporary tables and holdable cursors cannot be prepared: do without them, "
                    + "and send messages through the outbox (" + error.getMessage() + ")";
            default -> error.getMessage();
        };
    }
}
