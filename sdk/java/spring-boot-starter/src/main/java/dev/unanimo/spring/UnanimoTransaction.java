package dev.unanimo.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Runs a bean's method as an interactive transaction, which its HTTP calls and SQL transactions join. Any exception aborts.
 * On a thread that is in a transaction already, the method is part of that one: its exception aborts that even if it is
 * caught, its timeout has no effect, and a key is refused.
 *
 * @see dev.unanimo.TransactionBuilder#run
 */
@Documented
@Target(ElementType.METHOD)
@Retention(RetentionPolicy.RUNTIME)
public @interface UnanimoTransaction {
    /**
     * An expression for the idempotency key, such as {@code "'order-' + #order.id"}. Under a key the method runs again after
     * an abort whose cause may pass, and a call after the commit returns the stored result without running it. A key with a
     * part that is null is refused.
     */
    String key() default "";

    /** A duration such as {@code 10s}. The default is 30 seconds. */
    String timeout() default "";
}
