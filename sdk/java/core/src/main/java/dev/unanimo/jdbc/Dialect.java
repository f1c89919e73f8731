package dev.unanimo.jdbc;

import dev.unanimo.context.Context;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;

/** The statements of one kind of database. */
sealed interface Dialect permits Postgres, MySql {
    /** A joined SQL transaction. After any failure the caller rolls it back. */
    interface Branch {
        void join() throws SQLException;

        /** Returns the ticket. */
        String prepare() throws SQLException;

        /** Returns whether the connection can be used again after the prepare. */
        boolean detach();

        /** After an exception the connection cannot be used again. */
        void rollBack() throws SQLException;
    }

    /** A read-only SQL transaction. */
    interface Reading {
        /** Takes {@code commit} or {@code rollback}. After an exception the connection cannot be used again. */
        void end(String sql) throws SQLException;
    }

    static Dialect of(Connection connection) throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        return switch (product) {
            case "PostgreSQL" -> new Postgres();
            case "MySQL" -> new MySql(true);
            case "MariaDB" -> new MySql(false);
            default -> throw new SQLFeatureNotSupportedException(
                    "unanimo: " + product + " cannot join: use PostgreSQL, MySQL or MariaDB");
        };
    }

    Branch branch(Connection connection, Context context, String participant);

    Reading beginReadOnly(Connection connection, boolean autoCommit) throws SQLException;

    /** Whether the SQL could leave a joined or read-only SQL transaction, or make it writable, and the server would allow it. */
    boolean escapes(String sql);

    String send();

    /** Whether the error is a lock timeout, a deadlock or a serialisation failure. */
    boolean isBusy(SQLException error);

    /** Explains an error of the join or the prepare. */
    String explain(SQLException error);

    /** Whether a deferred constraint or trigger has raised this error of a prepare. Its text may quote rows. */
    default boolean isDeferredCheck(SQLException error) {
        return false;
    }

    static void execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    static String noAgent(SQLException error) {
        return "no agent has ever served this database: start one with `unanimo agent` (" + error.getMessage() + ")";
    }
}
