package dev.unanimo.spring;

import dev.unanimo.context.Scope;
import java.util.stream.Stream;
import org.hibernate.Session;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.EventType;
import org.hibernate.resource.transaction.internal.SynchronizationRegistryStandardImpl;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Keeps Hibernate from taking a prepare for a commit.
 *
 * <p>A write that concerns the second-level cache is refused. Evicting would not do: until the agent commits, a reader
 * finds the old row and caches it again, and this process never learns the outcome.
 */
final class HibernateGuard {
    private HibernateGuard() {
    }

    static void beforeCommit(Scope scope) {
        for (Object resource : TransactionSynchronizationManager.getResourceMap().values().toArray()) {
            // Spring's proxy of the session says that it has joined only after a call of joinTransaction.
            if (resource instanceof EntityManagerHolder holder
                    && holder.getEntityManager().getDelegate() instanceof Session session && session.isJoinedToTransaction()) {
                check(scope, session.unwrap(SessionImplementor.class));
            }
        }
    }

    private static void check(Scope scope, SessionImplementor session) {
        if (session.getTransactionCoordinator().getLocalSynchronizations() instanceof SynchronizationRegistryStandardImpl hooks
                && hooks.getNumberOfRegisteredSynchronizations() > 0) {
            throw scope.forbid("a Synchronization of Hibernate " + CommitGuard.HOOK_REMEDY);
        }
        var factory = session.getSessionFactory();
        boolean hasCache = !factory.getCache().getCacheRegionNames().isEmpty();
        if (hasCache || hasPostCommitListeners(factory)) {
            session.flush();
            if (session.getTransactionCompletionCallbacksImplementor().hasAfterCompletionCallbacks()) {
                throw scope.forbid(hasCache
                        ? "the second-level cache would serve rows that may still abort: do not cache entities that joined "
                                + "transactions write, and use neither the query cache nor bulk updates beside it"
                        : "a post-commit listener of Hibernate " + CommitGuard.HOOK_REMEDY);
            }
        }
        // A session that is open for the whole request would show the aborted changes to the next attempt.
        scope.afterAbort(() -> {
            if (session.isOpen()) {
                session.clear();
            }
        });
    }

    private static boolean hasPostCommitListeners(SessionFactoryImplementor factory) {
        return Stream.<EventType<?>>of(EventType.POST_COMMIT_INSERT, EventType.POST_COMMIT_UPDATE, EventType.POST_COMMIT_DELETE)
                .anyMatch(type -> !factory.getEventListenerRegistry().getEventListenerGroup(type).isEmpty());
    }
}
