package dev.unanimo.jdbc;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;

/** The proxies of a connection and its statements. They tell the {@link SqlTransaction} what the application does. */
final class JoiningConnection implements InvocationHandler {
    private final Lease lease;
    private final SqlTransaction transaction;

    private JoiningConnection(Lease lease, String participant) throws SQLException {
        this.lease = lease;
        this.transaction = new SqlTransaction(lease, participant);
    }

    static Connection of(Lease lease, String participant) throws SQLException {
        return proxy(Connection.class, new JoiningConnection(lease, participant));
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] arguments) throws SQLException {
        return switch (method.getName()) {
            case "equals" -> proxy == arguments[0];
            case "hashCode" -> System.identityHashCode(proxy);
            case "toString" -> "JoiningConnection@" + Integer.toHexString(System.identityHashCode(proxy));
            case "isClosed" -> lease.isClosed();
            case "getAutoCommit" -> transaction.isAutoCommit();
            case "getWarnings", "clearWarnings" -> lease.isVacant() ? null : forward(method, arguments);
            case "createStatement", "prepareStatement", "prepareCall" -> statement(proxy, method, arguments);
            case "setSavepoint" -> {
                transaction.beforeStatement();
                yield forward(method, arguments);
            }
            case "unwrap" -> {
                if (((Class<?>) arguments[0]).isInstance(proxy)) {
                    yield proxy;
                }
                // The driver's own interface can write, as with COPY.
                transaction.beforeStatement();
                yield forward(method, arguments);
            }
            default -> method.getReturnType() == void.class ? command(method, arguments) : forward(method, arguments);
        };
    }

    private Object command(Method method, Object[] arguments) throws SQLException {
        switch (method.getName()) {
            case "commit" -> transaction.commit();
            case "close" -> {
                transaction.beforeClose();
                lease.close();
            }
            case "setAutoCommit" -> {
                transaction.beforeSetAutoCommit((boolean) arguments[0]);
                lease.set(method, arguments);
            }
            case "setReadOnly" -> {
                transaction.setReadOnly((boolean) arguments[0]);
                lease.set(method, arguments);
            }
            case String name when name.equals("rollback") && arguments == null -> transaction.rollBack();
            case String name when name.startsWith("set") -> {
                transaction.beforeSetter();
                lease.set(method, arguments);
            }
            default -> forward(method, arguments);
        }
        return null;
    }

    private Object forward(Method method, Object[] arguments) throws SQLException {
        return Lease.invoke(lease.get(), method, arguments);
    }

    private Object statement(Object connection, Method factory, Object[] factoryArguments) throws SQLException {
        var statement = (Statement) forward(factory, factoryArguments);
        return proxy(factory.getReturnType(), (proxy, method, arguments) -> switch (method.getName()) {
            case "equals" -> proxy == arguments[0];
            case "getConnection" -> connection;
            case "addBatch" -> {
                checkText(arguments);
                yield Lease.invoke(statement, method, arguments);
            }
            case String name when name.startsWith("execute") && !statement.isClosed() -> {
                checkText(arguments == null ? factoryArguments : arguments);
                transaction.beforeStatement();
                try {
                    yield Lease.invoke(statement, method, arguments);
                } catch (SQLException e) {
                    throw transaction.afterError(e);
                }
            }
            default -> Lease.invoke(statement, method, arguments);
        });
    }

    private void checkText(Object[] arguments) throws SQLException {
        if (arguments != null && arguments[0] instanceof String sql) {
            transaction.checkText(sql);
        }
    }

    private static <T> T proxy(Class<T> type, InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(JoiningConnection.class.getClassLoader(), new Class<?>[] {type}, handler));
    }
}
