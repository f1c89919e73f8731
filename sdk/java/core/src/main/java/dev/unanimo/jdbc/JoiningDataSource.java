package dev.unanimo.jdbc;

import dev.unanimo.UnanimoException;
import java.io.PrintWriter;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.logging.Logger;
import javax.sql.DataSource;

/**
 * Wraps a pool, so that its SQL transactions join the thread's Unanimo transaction.
 *
 * <p>There, an SQL transaction begins with {@code setAutoCommit(false)} as usual, and {@code commit()} prepares it. Every
 * other statement can only read. Without an Unanimo transaction the connections behave as those of the pool do.
 */
public final class JoiningDataSource implements DataSource {
    private final DataSource pool;
    private final String participant;

    /** @param participant the name under which an agent serves this database */
    public JoiningDataSource(DataSource pool, String participant) {
        if (!participant.matches("[\\w.-]+")) {
            throw new UnanimoException("the participant's name is malformed: use letters, digits and ._-");
        }
        this.pool = pool;
        this.participant = participant;
    }

    @Override
    public Connection getConnection() throws SQLException {
        return JoiningConnection.of(new Lease(pool, pool::getConnection), participant);
    }

    @Override
    public Connection getConnection(String user, String password) throws SQLException {
        return JoiningConnection.of(new Lease(pool, () -> pool.getConnection(user, password)), participant);
    }

    @Override
    public <T> T unwrap(Class<T> type) throws SQLException {
        return type.isInstance(this) ? type.cast(this) : pool.unwrap(type);
    }

    @Override
    public boolean isWrapperFor(Class<?> type) throws SQLException {
        return type.isInstance(this) || pool.isWrapperFor(type);
    }

    @Override
    public PrintWriter getLogWriter() throws SQLException {
        return pool.getLogWriter();
    }

    @Override
    public void setLogWriter(PrintWriter writer) throws SQLException {
        pool.setLogWriter(writer);
    }

    @Override
    public int getLoginTimeout() throws SQLException {
        return pool.getLoginTimeout();
    }

    @Override
    public void setLoginTimeout(int seconds) throws SQLException {
        pool.setLoginTimeout(seconds);
    }

    @Override
    public Logger getParentLogger() throws SQLFeatureNotSupportedException {
        return pool.getParentLogger();
    }
}
