package dev.unanimo.jdbc;

import com.zaxxer.hikari.HikariDataSource;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.LinkedHashMap;
import java.util.Map;
import javax.sql.DataSource;

/**
 * A connection of the pool that can be replaced while the application holds it. MariaDB hands a prepared branch over only
 * when its connection closes, but a framework goes on using that connection. So the next use takes another, and repeats
 * the setters on it.
 */
final class Lease {
    interface Source {
        Connection get() throws SQLException;
    }

    private static final System.Logger LOG = System.getLogger(Lease.class.getName());
    private static final boolean HAS_HIKARI =
            Lease.class.getClassLoader().getResource("com/zaxxer/hikari/HikariDataSource.class") != null;

    private final DataSource pool;
    private final Source source;
    private final Map<Method, Object[]> setters = new LinkedHashMap<>();
    private Connection connection;
    private boolean closed;

    Lease(DataSource pool, Source source) throws SQLException {
        this.pool = pool;
        this.source = source;
        this.connection = source.get();
    }

    Connection get() throws SQLException {
        if (closed) {
            throw new SQLException("the connection is closed", "08003");
        }
        if (connection == null) {
            connection = source.get();
            for (var setter : setters.entrySet()) {
                invoke(connection, setter.getKey(), setter.getValue());
            }
        }
        return connection;
    }

    /** Whether the connection was discarded, and has not been replaced. */
    boolean isVacant() {
        return connection == null && !closed;
    }

    boolean isClosed() throws SQLException {
        return closed || connection != null && connection.isClosed();
    }

    void set(Method setter, Object[] arguments) throws SQLException {
        if (!isVacant()) {
            invoke(get(), setter, arguments);
        }
        setters.put(setter, arguments);
    }

    /** Closes the socket, so that the pool can neither reset the session nor hand it out again. */
    void discard() {
        try (var discarded = connection) {
            connection = null;
            discarded.abort(Runnable::run);
            if (HAS_HIKARI && pool.isWrapperFor(HikariDataSource.class)) {
                pool.unwrap(HikariDataSource.class).evictConnection(discarded);
            } else {
                // A pool drops a connection on which it has seen a fatal error.
                Dialect.execute(discarded, "select 1");
            }
        } catch (SQLException e) {
            LOG.log(System.Logger.Level.DEBUG, "discarded a connection", e);
        }
    }

    void close() throws SQLException {
        var returned = connection;
        connection = null;
        closed = true;
        if (returned != null) {
            returned.close();
        }
    }

    static Object invoke(Object target, Method method, Object[] arguments) throws SQLException {
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException e) {
            switch (e.getCause()) {
                case SQLException cause -> throw cause;
                case RuntimeException cause -> throw cause;
                case Error cause -> throw cause;
                default -> throw new SQLException(e.getCause());
            }
        } catch (IllegalAccessException e) {
            throw new AssertionError("the methods of JDBC are public", e);
        }
    }
}
