package dev.unanimo.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.unanimo.Settings;
import dev.unanimo.Unanimo;
import dev.unanimo.UnanimoException;
import dev.unanimo.context.Attempt;
import dev.unanimo.context.Context;
import jakarta.persistence.Cacheable;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceConfiguration;
import jakarta.persistence.SharedCacheMode;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.springframework.context.PayloadApplicationEvent;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalApplicationListener;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import tools.jackson.databind.json.JsonMapper;

/** The guard acts before the prepare, so a database that cannot join suffices. The conformance kit covers the rest. */
class CommitGuardTest {
    @Entity(name = "Country")
    @Cacheable
    static class Country {
        @Id
        String code = "fr";
    }

    @Entity(name = "Invoice")
    static class Invoice {
        @Id
        int number;
    }

    private static final EntityManagerFactory FACTORY = new PersistenceConfiguration("test")
            .managedClass(Country.class).managedClass(Invoice.class).sharedCacheMode(SharedCacheMode.ENABLE_SELECTIVE)
            .property(PersistenceConfiguration.JDBC_URL, "jdbc:h2:mem:test")
            .property(PersistenceConfiguration.SCHEMAGEN_DATABASE_ACTION, "create")
            .property("hibernate.javax.cache.missing_cache_strategy", "create")
            .createEntityManagerFactory();

    private final EntityManager entities = SharedEntityManagerCreator.createSharedEntityManager(FACTORY);
    private final Attempt scope = new Attempt(
            Context.parse("1;shop;019aa5e2-3c00-7000-8000-000000000007;1763712005000;4870;3030720049b4b79f", "shop"),
            JsonMapper.shared());

    @AfterAll
    static void close() {
        FACTORY.close();
    }

    private static void local(Runnable work) {
        var manager = new JpaTransactionManager(FACTORY);
        manager.addListener(new CommitGuard());
        new TransactionTemplate(manager).executeWithoutResult(_ -> work.run());
    }

    private void joined(Runnable work) {
        scope.bind().run(() -> local(work));
    }

    private static void publish(TransactionPhase phase, List<TransactionPhase> heard) {
        TransactionalApplicationListener.<TransactionPhase>forPayload(phase, heard::add)
                .onApplicationEvent(new PayloadApplicationEvent<>(heard, phase));
    }

    @Test
    void aCachedEntityCanBeReadButNotWritten() {
        var refused = assertThrows(UnanimoException.class, () -> joined(() -> entities.persist(new Country())));
        assertTrue(refused.getMessage().contains("second-level cache"), refused.getMessage());
        assertNull(entities.find(Country.class, "fr"));

        local(() -> entities.persist(new Country()));
        assertTrue(FACTORY.getCache().contains(Country.class, "fr"));
        joined(() -> {
            assertEquals("fr", entities.find(Country.class, "fr").code);
            entities.persist(new Invoice());
        });
    }

    @Test
    void anAbortClearsTheSessionOfTheRequest() {
        try (var session = FACTORY.createEntityManager()) {
            TransactionSynchronizationManager.bindResource(FACTORY, new EntityManagerHolder(session));
            var invoice = new Invoice();
            invoice.number = 7;
            joined(() -> entities.persist(invoice));
            assertTrue(session.contains(invoice));
            scope.runAbortActions();
            assertFalse(session.contains(invoice));
        } finally {
            TransactionSynchronizationManager.unbindResource(FACTORY);
        }
    }

    @Test
    void noTransactionBeginsWithinALocalOne() {
        try (var unanimo = new Unanimo(Settings.from(Map.of("UNANIMO_COORDINATORS", "127.0.0.1:0")::get), JsonMapper.shared())) {
            new JoiningPostProcessor(new StandardEnvironment()).postProcessAfterInitialization(unanimo, "unanimo");
            var refused = assertThrows(UnanimoException.class, () -> local(() -> unanimo.transaction().run(_ -> { })));
            assertTrue(refused.getMessage().contains("within @Transactional"), refused.getMessage());
        }
    }

    @Test
    void onlyListenersBeforeTheCommitRun() {
        var heard = new ArrayList<TransactionPhase>();
        joined(() -> publish(TransactionPhase.BEFORE_COMMIT, heard));
        var refused = assertThrows(UnanimoException.class, () -> joined(() -> publish(TransactionPhase.AFTER_COMMIT, heard)));
        assertTrue(refused.getMessage().contains("outbox"), refused.getMessage());
        assertEquals(List.of(TransactionPhase.BEFORE_COMMIT), heard);
    }
}
