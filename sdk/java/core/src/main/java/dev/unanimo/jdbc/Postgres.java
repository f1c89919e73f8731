package dev.unanimo.jdbc;

import dev.unanimo.context.Context;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Set;
import java.util.regex.Pattern;

/** PostgreSQL, where a ticket names a prepared transaction. */
record Postgres() implements Dialect {
    private static final Set<String> BUSY = Set.of("55P03", "40P01", "40001");
    /** The classes of SQLSTATE with which the prepare itself fails. */
    private static final Pattern PREPARE_ERRORS = Pattern.compile("08|0A|25|34|40|5");
    /** Comments, and the quoted texts in which a semicolon or the start of a comment means nothing. */
    private static final Pattern OPAQUE = Pattern.compile(
            "(?is)--[^\\r\\n]*|/\\*.*?\\*/|\\be'(?:[^'\\\\]++|\\\\.|'')*+'|'[^']*'|\"[^\"]*\""
                    + "|(?<![\\w$])(\\$(?:[a-z_]\\w*)?\\$).*?\\1");
    /** Comments nest, so a statement may follow the end of an outer one. */
    private static final Pattern CONTROL = Pattern.compile(
            "(?i)(^|;|\\*/)\\s*+((begin|commit|end|abort|(start|prepare)\\s+transaction)\\b"
                    + "|rollback\\b(?!(\\s+work|\\s+transaction)?\\s+to\\b)"
                    + "|(re)?set\\s+((session|local)\\s+)?transaction(_read_only\\b|\\s[^;]*\\bread\\s+write\\b))");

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
    public Reading beginReadOnly(Connection connection, boolean autoCommit) throws SQLException {
        Dialect.execute(connection, autoCommit ? "begin read only" : "set transaction read only");
        return sql -> Dialect.execute(connection, sql);
    }

    /** The server has no way to refuse a {@code ROLLBACK}, but only a statement of the client can be one. */
    @Override
    public boolean escapes(String sql) {
        return CONTROL.matcher(OPAQUE.matcher(sql).replaceAll(" ")).find();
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
    public boolean isDeferredCheck(SQLException error) {
        return error.getSQLState() != null && !PREPARE_ERRORS.matcher(error.getSQLState()).lookingAt();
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
