package dev.unanimo.conformance.spring;

import dev.unanimo.conformance.Store;
import dev.unanimo.spring.OutboxTemplate;
import jakarta.persistence.EntityManager;
import jakarta.persistence.LockModeType;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;

/** Hibernate with Spring Boot's defaults, so a session stays open for the whole request. */
@Component
@Profile("hibernate")
class HibernateStore implements Store {
    private final DataSource source;
    private final EntityManager entities;
    private final OutboxTemplate outbox;

    HibernateStore(DataSource source, EntityManager entities, OutboxTemplate outbox) {
        this.source = source;
        this.entities = entities;
        this.outbox = outbox;
    }

    @Override
    @Transactional(rollbackFor = Exception.class)
    public void inBlock(Body body) throws Exception {
        var session = entities.unwrap(Session.class);
        body.run(new SpringBlock(source, outbox) {
            @Override
            public void insert(String id) {
                var row = new Row();
                row.id = id;
                session.persist(row);
            }

            @Override
            public void increment(String id) {
                session.find(Row.class, id, LockModeType.PESSIMISTIC_WRITE).n += 1;
            }

            @Override
            public void overwrite(String id) {
                session.find(Row.class, id).n = 2;
                session.flush();
            }

            @Override
            public void execute(String sql, String id) {
                session.flush();
                session.createNativeMutationQuery(sql).setParameter(1, id).executeUpdate();
            }

            @Override
            public void commit() throws SQLException {
                session.flush();
                super.commit();
            }

            @Override
            public void rollBack() throws SQLException {
                session.flush();
                super.rollBack();
            }
        });
    }

    @Override
    public void insertWithoutBlock(String id) {
        // JPA refuses to write without a transaction, but the pool is within reach.
        JdbcClient.create(source).sql("insert into conform_rows values (?, 1)").param(id).update();
    }

    @Override
    public Integer read(String id) {
        var row = entities.find(Row.class, id);
        return row == null ? null : row.n;
    }
}
