package dev.unanimo.spring;

import dev.unanimo.context.Attempt;
import jakarta.persistence.EntityManager;
import java.util.List;
import org.hibernate.engine.spi.SessionImplementor;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.CollectionUtils;

/**
 * Keeps the attempts of a transaction apart in a session that outlives them, as with {@code spring.jpa.open-in-view}.
 *
 * <p>An abort has to clear that session, or the next attempt would see the aborted changes. But that also detaches what was
 * loaded before the transaction, and the next attempt would commit without its changes to those entities.
 */
final class OpenSessionGuard {
    private static final boolean HAS_HIBERNATE =
            ClassUtils.isPresent("org.hibernate.Session", OpenSessionGuard.class.getClassLoader());

    private OpenSessionGuard() {
    }

    static void beforeAttempt(Attempt attempt) {
        if (sessions().stream().allMatch(OpenSessionGuard::isKnownEmpty)) {
            attempt.afterAbort(() -> sessions().forEach(EntityManager::clear));
        } else {
            attempt.forbidRetry("the open session may have held entities before the transaction, and an abort detaches them: "
                    + "load them within the transaction, or set spring.jpa.open-in-view to false");
        }
    }

    private static List<EntityManager> sessions() {
        return TransactionSynchronizationManager.getResourceMap().values().stream()
                .filter(EntityManagerHolder.class::isInstance)
                .map(holder -> ((EntityManagerHolder) holder).getEntityManager()).filter(EntityManager::isOpen).toList();
    }

    /** JPA cannot tell. Hibernate's holders include the proxies that are not loaded yet. */
    private static boolean isKnownEmpty(EntityManager entities) {
        return HAS_HIBERNATE && entities.getDelegate() instanceof SessionImplementor session
                && CollectionUtils.isEmpty(session.getPersistenceContextInternal().getEntityHoldersByKey());
    }
}
