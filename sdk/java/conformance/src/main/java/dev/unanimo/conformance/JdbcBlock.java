package dev.unanimo.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.unanimo.jdbc.Outbox;
import java.sql.Connection;
import java.sql.SQLException;

/** The statements on a connection. */
public class JdbcBlock implements Store.Block {
    private final Connection connection;

    public JdbcBlock(Connection connection) {
        this.connection = connection;
    }

    @Override
    public void insert(String id) throws SQLException {
        execute("insert into conform_rows values (?, 1)", id);
    }

    @Override
    public void increment(String id) throws SQLException {
        execute("update conform_rows set n = n + 1 where id = ?", id);
    }

    @Override
    public void overwrite(String id) throws SQLException {
        execute("update conform_rows set n = 2 where id = ?", id);
        commit();
    }

    @Override
    public void insertRaw(String id) throws SQLException {
        execute("insert into conform_rows values (?, 2)", id);
    }

    @Override
    public void execute(String sql, Object... values) throws SQLException {
        try (var statement = connection.prepareStatement(sql)) {
            for (int index = 0; index < values.length; index++) {
                statement.setObject(index + 1, values[index]);
            }
            statement.execute();
        }
    }

    @Override
    public void commit() throws SQLException {
        connection.commit();
    }

    @Override
    public void rollBack() throws SQLException {
        connection.rollback();
    }

    @Override
    public void afterCommit(Runnable hook) {
        // JDBC has no hooks.
    }

    @Override
    public void send(String id) throws SQLException {
        Outbox.send(connection, "conform", id, "made", id.getBytes(UTF_8));
    }
}
