package dev.unanimo.spring;

import dev.unanimo.Unanimo;
import dev.unanimo.context.Failure;
import dev.unanimo.context.Scope;
import java.lang.reflect.Method;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.support.AopUtils;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.util.ClassUtils;

/** Runs the methods that have {@link UnanimoTransaction}. */
final class TransactionAdvice implements MethodInterceptor {
    private final Supplier<Unanimo> unanimo;
    private final Map<String, KeyExpression> keys = new ConcurrentHashMap<>();

    TransactionAdvice(Supplier<Unanimo> unanimo) {
        this.unanimo = unanimo;
    }

    @Override
    public Object invoke(MethodInvocation invocation) throws Throwable {
        var method = AopUtils.getMostSpecificMethod(invocation.getMethod(), AopUtils.getTargetClass(invocation.getThis()));
        var annotation = AnnotatedElementUtils.findMergedAnnotation(method, UnanimoTransaction.class);
        if (Scope.current().isPresent()) {
            return proceedWithin(Scope.current().get(), invocation, method, annotation);
        }
        var transaction = unanimo.get().transaction();
        if (!annotation.timeout().isEmpty()) {
            transaction.timeout(DurationStyle.detectAndParse(annotation.timeout()));
        }
        if (!annotation.key().isEmpty()) {
            transaction.key(keys.computeIfAbsent(annotation.key(), KeyExpression::new)
                    .evaluate(invocation.getThis(), method, invocation.getArguments()));
        }
        // An invocation passes through its remaining advice only once, and every attempt needs @Transactional's.
        return transaction.call(method.getGenericReturnType(),
                _ -> ((ProxyMethodInvocation) invocation).invocableClone().proceed());
    }

    private static Object proceedWithin(Scope scope, MethodInvocation invocation, Method method, UnanimoTransaction annotation)
            throws Throwable {
        String name = ClassUtils.getQualifiedMethodName(method);
        if (!annotation.key().isEmpty()) {
            throw scope.forbid(name + " has a key, which cannot hold within another transaction: call a method without one, "
                    + "or run this one apart in Unanimo.outside");
        }
        try {
            return invocation.proceed();
        } catch (Throwable thrown) {
            // The caller may catch it, and would commit a part of the method's work. Its message may hold private data.
            scope.fail(Failure.unspecified(name + " has thrown " + thrown.getClass().getName()
                    + ", which aborts the transaction even if it is caught"));
            throw thrown;
        }
    }
}
