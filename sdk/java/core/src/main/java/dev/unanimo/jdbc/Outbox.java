package dev.unanimo.jdbc;

import java.sql.Connection;
import java.sql.SQLException;

/** Writes messages that are delivered if, and only if, their transaction commits. */
public final class Outbox {
    private Outbox() {
    }

    /** Writes a message in the connection's SQL transaction, whether that has joined or is local. */
    public static void send(Connection connection, String topic, String key, String type, byte[] payload) throws SQLException {
        try (var send = connection.prepareStatement(Dialect.of(connection).send())) {
            send.setString(1, topic);
            send.setString(2, key);
            send.setString(3, type);
            send.setBytes(4, payload);
            send.execute();
        }
    }
}
