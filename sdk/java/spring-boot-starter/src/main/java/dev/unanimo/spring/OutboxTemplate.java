package dev.unanimo.spring;

import dev.unanimo.jdbc.Outbox;
import javax.sql.DataSource;
import org.springframework.jdbc.core.ConnectionCallback;
import org.springframework.jdbc.core.JdbcTemplate;

/** The {@link Outbox} of a data source, in Spring's current transaction. */
public final class OutboxTemplate {
    private final JdbcTemplate jdbc;

    public OutboxTemplate(DataSource source) {
        jdbc = new JdbcTemplate(source);
    }

    public void send(String topic, String key, String type, byte[] payload) {
        jdbc.execute((ConnectionCallback<Void>) connection -> {
            Outbox.send(connection, topic, key, type, payload);
            return null;
        });
    }
}
