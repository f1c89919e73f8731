package dev.unanimo.spring;

import dev.unanimo.UnanimoException;
import dev.unanimo.context.Scope;
import java.util.List;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalApplicationListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** Refuses what Spring would do after a commit, because a joined transaction is then only prepared, and may still abort. */
final class CommitGuard implements TransactionExecutionListener {
    static final String HOOK_REMEDY = "would run although the transaction may still abort: send a message through the outbox";

    /** The synchronizations of these packages only release connections and sessions. */
    private static final List<String> RESOURCE_PACKAGES =
            List.of("org.springframework.jdbc.", "org.springframework.orm.", "org.mybatis.spring.");
    private static final boolean HAS_HIBERNATE = isPresent("org.hibernate.Session")
            && isPresent("org.springframework.orm.jpa.EntityManagerHolder");

    @Override
    public void beforeCommit(TransactionExecution transaction) {
        Scope.current().filter(_ -> !transaction.isNested()).ifPresent(scope -> {
            if (HAS_HIBERNATE && !transaction.isReadOnly()) {
                HibernateGuard.beforeCommit(scope);
            }
            if (TransactionSynchronizationManager.isSynchronizationActive()) {
                for (var synchronization : TransactionSynchronizationManager.getSynchronizations()) {
                    if (isHook(synchronization)) {
                        throw scope.forbid("a commit hook " + HOOK_REMEDY + " (" + synchronization.getClass().getName() + ")");
                    }
                }
            }
        });
    }

    /** Hibernate would flush the work into the enclosing transaction, which commits whatever the outcome is. */
    static void refuseEnclosingTransaction() {
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new UnanimoException("a transaction cannot begin within @Transactional, which would commit apart from it: "
                    + "put @UnanimoTransaction on the outermost @Transactional method");
        }
    }

    private static boolean isHook(TransactionSynchronization synchronization) {
        Class<?> type = synchronization.getClass();
        if (type.getPackage() == TransactionPhase.class.getPackage()) {
            var listener = new DirectFieldAccessor(synchronization).getPropertyValue("listener");
            return ((TransactionalApplicationListener<?>) listener).getTransactionPhase() != TransactionPhase.BEFORE_COMMIT;
        }
        return RESOURCE_PACKAGES.stream().noneMatch(type.getName()::startsWith)
                && (overrides(type, "afterCommit") || overrides(type, "afterCompletion", int.class));
    }

    private static boolean overrides(Class<?> type, String method, Class<?>... parameters) {
        return ClassUtils.getMethod(type, method, parameters).getDeclaringClass() != TransactionSynchronization.class;
    }

    private static boolean isPresent(String className) {
        return ClassUtils.isPresent(className, CommitGuard.class.getClassLoader());
    }
}
