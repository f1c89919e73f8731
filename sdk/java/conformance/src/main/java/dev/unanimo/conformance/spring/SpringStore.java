package dev.unanimo.conformance.spring;

import dev.unanimo.conformance.Store;
import dev.unanimo.spring.OutboxTemplate;
import javax.sql.DataSource;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;

@Component
@Profile("spring")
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
            public void insert(String id) {
                jdbc.sql("insert into conform_rows values (?, 1)").param(id).update();
            }

            @Override
            public void insertRaw(String id) {
                jdbc.sql("insert into conform_rows values (?, 2)").param(id).update();
            }
        });
    }

    @Override
    @Transactional(readOnly = true)
    public void reading(Body body) throws Exception {
        body.run(new SpringBlock(source, outbox));
    }

    @Override
    public void executeWithoutBlock(String sql, Object... values) {
        jdbc.sql(sql).params(values).update();
    }

    @Override
    public Integer read(String id) {
        return jdbc.sql("select n from conform_rows where id = ?").param(id).query(Integer.class).optional().orElse(null);
    }
}
