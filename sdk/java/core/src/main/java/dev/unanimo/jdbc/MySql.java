package dev.unanimo.jdbc;

import dev.unanimo.context.Context;
import java.security.SecureRandom;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HexFormat;
import java.util.Set;
import java.util.UUID;

/**
 * MySQL and MariaDB, where a ticket names an XA branch.
 *
 * @param detaches whether the server can detach a prepared branch from its connection
 */
record MySql(boolean detaches) implements Dialect {
    private static final int XA_FORMAT = 30062;
    private static final int NO_SUCH_PROCEDURE = 1305;
    private static final Set<Integer> BUSY = Set.of(1205, 1213, 1020);
    private static final SecureRandom RANDOM = new SecureRandom();

    @Override
    public Branch branch(Connection connection, Context context, String participant) {
        long remaining = context.remainingMillis();
        String ticket = context.transaction() + "." + HexFormat.of().toHexDigits(RANDOM.nextLong(), 12) + "." + remaining;
        // XA takes no parameters. Context and JoiningDataSource have checked these names.
        String xid = "'" + ticket + "', '" + context.cluster() + "/" + participant + "', " + XA_FORMAT;
        return new Branch() {
            @Override
            public void join() throws SQLException {
                Dialect.execute(connection, "xa start " + xid);
                try (var join = connection.prepareStatement("call unanimo_join(?, ?, ?)")) {
                    join.setString(1, context.header(remaining));
                    join.setString(2, participant);
                    join.setString(3, ticket);
                    join.execute();
                }
            }

            @Override
            public String prepare() throws SQLException {
                Dialect.execute(connection, "xa end " + xid);
                Dialect.execute(connection, "xa prepare " + xid);
                return ticket;
            }

            @Override
            public boolean detach() {
                try {
                    if (detaches) {
                        leave();
                    }
                    return detaches;
                } catch (SQLException _) {
                    return false;
                }
            }

            @Override
            public void rollBack() throws SQLException {
                endAndRollBack(connection, xid);
                leave();
            }

            private void leave() throws SQLException {
                Dialect.execute(connection, "call unanimo_leave()");
                connection.rollback();
            }
        };
    }

    /** DDL and procedures can leave an ordinary read-only transaction, but not an XA transaction. */
    @Override
    public Reading beginReadOnly(Connection connection, boolean autoCommit) throws SQLException {
        String xid = "'" + UUID.randomUUID() + "'";
        Dialect.execute(connection, "set transaction read only");
        Dialect.execute(connection, "xa start " + xid);
        return _ -> endAndRollBack(connection, xid);
    }

    private static void endAndRollBack(Connection connection, String xid) throws SQLException {
        try {
            Dialect.execute(connection, "xa end " + xid);
        } catch (SQLException _) {
            // A deadlock or a failed prepare has ended the branch already.
        }
        Dialect.execute(connection, "xa rollback " + xid);
    }

    @Override
    public boolean escapes(String sql) {
        return false;
    }

    @Override
    public String send() {
        return "call unanimo_send(?, ?, ?, ?)";
    }

    @Override
    public boolean isBusy(SQLException error) {
        return BUSY.contains(error.getErrorCode());
    }

    @Override
    public String explain(SQLException error) {
        return error.getErrorCode() == NO_SUCH_PROCEDURE ? Dialect.noAgent(error) : error.getMessage();
    }
}
