package dev.unanimo.conformance.spring;

import dev.unanimo.conformance.Store;
import dev.unanimo.spring.OutboxTemplate;
import javax.sql.DataSource;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;

@Component
@Profile("!hibernate")
class SpringStore implements Store {
    private final DataSource source;
    private final JdbcClient jdbc;
    private final OutboxTemplate outbox;

    SpringStore(DataSource source, JdbcClient jdbc, OutboxTemplate outbox) {
        this.source = source;
        this.jdbc = jdbc;
        this.outbox = outbox;
    }

    @Override
    @Transactional(rollbackFor = Exception.class)
    public void inBlock(Body body) throws Exception {
        body.run(new SpringBlock(source, outbox) {
            @Override
            public void execute(String sql, String id) {
                jdbc.sql(sql).param(id).update();
            }
        });
    }

    @Override
    public void insertWithoutBlock(String id) {
        jdbc.sql("insert into conform_rows values (?, 1)").param(id).update();
    }

    @Override
    public Integer read(String id) {
        return jdbc.sql("select n from conform_rows where id = ?").param(id).query(Integer.class).optional().orElse(null);
    }
}
