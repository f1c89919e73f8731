package dev.unanimo.conformance.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.unanimo.conformance.JdbcBlock;
import dev.unanimo.spring.OutboxTemplate;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The connection of Spring's current transaction. */
class SpringBlock extends JdbcBlock {
    private final OutboxTemplate outbox;

    SpringBlock(DataSource source, OutboxTemplate outbox) {
        super(DataSourceUtils.getConnection(source));
        this.outbox = outbox;
    }

    @Override
    public void afterCommit(Runnable hook) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                hook.run();
            }
        });
    }

    @Override
    public void send(String id) {
        outbox.send("conform", id, "made", id.getBytes(UTF_8));
    }
}
