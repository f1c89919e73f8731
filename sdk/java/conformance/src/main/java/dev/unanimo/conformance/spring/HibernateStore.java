package dev.unanimo.conformance.spring;

import dev.unanimo.conformance.Store;
import dev.unanimo.spring.OutboxTemplate;
import jakarta.persistence.CacheStoreMode;
import jakarta.persistence.EntityManager;
import jakarta.persistence.LockModeType;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.springframework.context.annotation.Profile;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Transactional;

/**
 * Hibernate with Spring Boot's defaults, so a session stays open for the whole request.
 *
 * <p>With {@code hibernate-cache}, reads go through the second-level cache. Only {@code insertCached} writes a cached entity,
 * because the SDK refuses such a write, and most other work has to commit.
 */
@Component
@Profile({"hibernate", "hibernate-cache"})
class HibernateStore implements Store {
    private final DataSource source;
    private final EntityManager entities;
    private final OutboxTemplate outbox;
    private final boolean cached;

    HibernateStore(DataSource source, EntityManager entities, OutboxTemplate outbox, Environment environment) {
        this.source = source;
        this.entities = entities;
        this.outbox = outbox;
        this.cached = environment.matchesProfiles("hibernate-cache");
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
            public void insertCached(String id) {
                var row = new CachedRow();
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
            public void insertRaw(String id) {
                session.flush();
                session.createNativeMutationQuery("insert into conform_rows values (?, 2)").setParameter(1, id).executeUpdate();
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
    @Transactional(readOnly = true)
    public void reading(Body body) throws Exception {
        body.run(new SpringBlock(source, outbox));
    }

    @Override
    public void executeWithoutBlock(String sql, Object... values) {
        // JPA refuses to write without a transaction, but the pool is within reach.
        JdbcClient.create(source).sql(sql).params(values).update();
    }

    @Override
    public Integer read(String id) {
        if (cached) {
            // A read must not fill the cache, because the writes through Row would not update it.
            var row = entities.find(CachedRow.class, id, CacheStoreMode.BYPASS);
            return row == null ? null : row.n;
        }
        var row = entities.find(Row.class, id);
        return row == null ? null : row.n;
    }
}
