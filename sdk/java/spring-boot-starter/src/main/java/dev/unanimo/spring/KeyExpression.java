package dev.unanimo.spring;

import dev.unanimo.UnanimoException;
import java.lang.reflect.Method;
import org.springframework.context.expression.MethodBasedEvaluationContext;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.expression.spel.ExpressionState;
import org.springframework.expression.spel.SpelNode;
import org.springframework.expression.spel.ast.MethodReference;
import org.springframework.expression.spel.ast.OpPlus;
import org.springframework.expression.spel.ast.Projection;
import org.springframework.expression.spel.ast.Selection;
import org.springframework.expression.spel.standard.SpelExpression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.util.ObjectUtils;

/**
 * The expression of {@link UnanimoTransaction#key}. SpEL writes a null, and a variable that does not exist, as "null". That
 * would give unrelated calls one key, and all of them the first one's result, so such a key is refused.
 */
final class KeyExpression {
    private final SpelExpression expression;

    KeyExpression(String text) {
        expression = new SpelExpressionParser().parseRaw(text);
    }

    String evaluate(Object bean, Method method, Object[] arguments) {
        var variables = new MethodBasedEvaluationContext(bean, method, arguments, new DefaultParameterNameDiscoverer());
        String key = expression.getValue(variables, String.class);
        if (key == null) {
            throw refusal(expression.getAST());
        }
        // The text alone proves nothing, because a string may have these letters.
        if (key.contains("null")) {
            checkOperands(expression.getAST(), new ExpressionState(variables));
        }
        return key;
    }

    private void checkOperands(SpelNode node, ExpressionState state) {
        if (node instanceof Projection || node instanceof Selection) {
            // Their operands have a value only for an element of the collection.
            return;
        }
        for (int i = 0; i < node.getChildCount(); i++) {
            var child = node.getChild(i);
            checkOperands(child, state);
            if ((node instanceof OpPlus || node instanceof MethodReference) && printsNull(child.getValue(state))) {
                throw refusal(child);
            }
        }
    }

    private static boolean printsNull(Object operand) {
        Object value = ObjectUtils.unwrapOptional(operand);
        return !(value instanceof CharSequence) && String.valueOf(value).contains("null");
    }

    private UnanimoException refusal(SpelNode part) {
        return new UnanimoException("the key " + expression.getExpressionString() + " has a null in " + part.toStringAST()
                + ": use a value that is set before the call, check the names of the parameters, and compile with -parameters");
    }
}
