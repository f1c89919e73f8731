package dev.unanimo.conformance.jdbc;

import dev.unanimo.conformance.JdbcBlock;
import dev.unanimo.conformance.Store;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;

/** Plain JDBC. A block's connection stays open until the request ends, so that a late write reaches the database. */
record JdbcStore(DataSource source) implements Store {
    private static final ScopedValue<List<Connection>> CONNECTIONS = ScopedValue.newInstance();

    static <T> T request(ScopedValue.CallableOp<T, Exception> handler) throws Exception {
        var connections = new ArrayList<Connection>();
        try {
            return ScopedValue.where(CONNECTIONS, connections).call(handler);
        } finally {
            for (var connection : connections) {
                connection.close();
            }
        }
    }

    @Override
    public void inBlock(Body body) throws Exception {
        for (var earlier : CONNECTIONS.get()) {
            earlier.close();
        }
        var connection = source.getConnection();
        CONNECTIONS.get().add(connection);
        connection.setAutoCommit(false);
        try {
            body.run(new JdbcBlock(connection));
        } catch (Exception e) {
            connection.rollback();
            throw e;
        }
        connection.commit();
    }

    @Override
    public void reading(Body body) throws Exception {
        try (var connection = source.getConnection()) {
            connection.setReadOnly(true);
            connection.setAutoCommit(false);
            body.run(new JdbcBlock(connection));
            connection.commit();
        }
    }

    @Override
    public void executeWithoutBlock(String sql, Object... values) throws SQLException {
        try (var connection = source.getConnection()) {
            new JdbcBlock(connection).execute(sql, values);
        }
    }

    @Override
    public Integer read(String id) throws SQLException {
        try (var connection = source.getConnection();
                var select = connection.prepareStatement("select n from conform_rows where id = ?")) {
            select.setString(1, id);
            var row = select.executeQuery();
            return row.next() ? row.getInt(1) : null;
        }
    }
}
