package dev.unanimo.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.unanimo.TransactionAbortedException;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceConfiguration;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The first attempt of each transaction fails as busy, in a session that is open for the whole request. */
class OpenSessionGuardTest {
    @Entity(name = "Account")
    static class Account {
        @Id
        int id;
        int cents;

        void credit() {
            cents += 100;
        }
    }

    @AutoClose
    private static final EntityManagerFactory FACTORY = new PersistenceConfiguration("sessions").managedClass(Account.class)
            .property(PersistenceConfiguration.JDBC_URL, "jdbc:h2:mem:sessions")
            .property(PersistenceConfiguration.SCHEMAGEN_DATABASE_ACTION, "create")
            .property("hibernate.cache.use_second_level_cache", "false")
            .createEntityManagerFactory();

    @AutoClose
    private final Peer peer = new Peer();
    @AutoClose
    private final EntityManager session = FACTORY.createEntityManager();
    private final TransactionTemplate transactional = new TransactionTemplate(new JpaTransactionManager(FACTORY));

    @BeforeEach
    void open() {
        FACTORY.runInTransaction(entities -> entities.merge(new Account()));
        TransactionSynchronizationManager.bindResource(FACTORY, new EntityManagerHolder(session));
        peer.busy.set(1);
    }

    @AfterEach
    void unbind() {
        TransactionSynchronizationManager.unbindResource(FACTORY);
    }

    private void call() {
        if (peer.busy.get() > 0) {
            throw new IllegalStateException("the service is busy");
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void noAttemptFollowsIfTheSessionHeldAnEntityBeforeTheFirst(boolean proxy) {
        var account = proxy ? session.getReference(Account.class, 0) : session.find(Account.class, 0);
        var aborted = assertThrows(TransactionAbortedException.class, () -> peer.unanimo.transaction().key("k").run(_ ->
                transactional.executeWithoutResult(_ -> {
                    account.credit();
                    call();
                })));
        assertEquals(List.of("k"), peer.keys);
        assertTrue(aborted.mayPass());
        assertTrue(aborted.getSuppressed()[0].getMessage().contains("load"), aborted.getSuppressed()[0].getMessage());
    }

    @Test
    void theNextAttemptLoadsItsEntitiesAnew() {
        peer.unanimo.transaction().key("k").run(_ -> {
            session.find(Account.class, 0).credit();
            call();
            transactional.executeWithoutResult(_ -> session.flush());
        });
        assertEquals(List.of("k", "k"), peer.keys);
        assertEquals(100, FACTORY.<Integer>callInTransaction(entities -> entities.find(Account.class, 0).cents));
    }
}
