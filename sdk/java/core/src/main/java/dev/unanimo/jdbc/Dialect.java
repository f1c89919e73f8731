package dev.unanimo.jdbc;

import dev.unanimo.context.Context;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Optional;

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

    /** Returns the statement that restores the session afterwards, if one is needed. */
    Optional<String> beginReadOnly(Connection connection, boolean autoCommit) throws SQLException;

    String send();

    /** Whether the error is a lock timeout, a deadlock or a serialisation failure. */
    boolean isBusy(SQLException error);

    /** Explains an error of the join or the prepare. */
    String explain(SQLException error);

    static void execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    static String noAgent(SQLException error) {
        return "no agent has ever served this database: start one with `unanimo agent` (" + error.getMessage() + ")";
    }
}
