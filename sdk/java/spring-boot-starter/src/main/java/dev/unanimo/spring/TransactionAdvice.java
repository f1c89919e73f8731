package dev.unanimo.spring;

import dev.unanimo.Unanimo;
import dev.unanimo.UnanimoException;
import dev.unanimo.context.Scope;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.support.AopUtils;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.context.expression.MethodBasedEvaluationContext;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.expression.Expression;
import org.springframework.expression.spel.standard.SpelExpressionParser;

/** Runs the methods that have {@link UnanimoTransaction}. */
final class TransactionAdvice implements MethodInterceptor {
    private final Supplier<Unanimo> unanimo;
    private final Map<String, Expression> keys = new ConcurrentHashMap<>();

    TransactionAdvice(Supplier<Unanimo> unanimo) {
        this.unanimo = unanimo;
    }

    @Override
    public Object invoke(MethodInvocation invocation) throws Throwable {
        if (Scope.current().isPresent()) {
            return invocation.proceed();
        }
        var method = AopUtils.getMostSpecificMethod(invocation.getMethod(), AopUtils.getTargetClass(invocation.getThis()));
        var annotation = AnnotatedElementUtils.findMergedAnnotation(method, UnanimoTransaction.class);
        var transaction = unanimo.get().transaction();
        if (!annotation.timeout().isEmpty()) {
            transaction.timeout(DurationStyle.detectAndParse(annotation.timeout()));
        }
        if (!annotation.key().isEmpty()) {
            var variables = new MethodBasedEvaluationContext(
                    invocation.getThis(), method, invocation.getArguments(), new DefaultParameterNameDiscoverer());
            String key = keys.computeIfAbsent(annotation.key(), text -> new SpelExpressionParser().parseExpression(text))
                    .getValue(variables, String.class);
            if (key == null) {
                throw new UnanimoException("the key " + annotation.key() + " is null: check the names of the parameters");
            }
            transaction.key(key);
        }
        // An invocation passes through its remaining advice only once, and every attempt needs @Transactional's.
        return transaction.call(method.getGenericReturnType(),
                _ -> ((ProxyMethodInvocation) invocation).invocableClone().proceed());
    }
}
