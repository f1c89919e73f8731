package dev.unanimo;

import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;

/** One attempt of an interactive transaction. */
public final class Transaction {
    /** The body of a transaction. Under a key it may run several times. */
    @FunctionalInterface
    public interface Action<E extends Throwable> {
        void run(Transaction transaction) throws E;
    }

    /** The body of a transaction that has a result. */
    @FunctionalInterface
    public interface Work<T, E extends Throwable> {
        T run(Transaction transaction) throws E;
    }

    private final String id;
    private final Map<String, Object> branches = Collections.synchronizedMap(new LinkedHashMap<>());

    Transaction(String id) {
        this.id = id;
    }

    public String id() {
        return id;
    }

    /** Adds a one-shot operation to the commit. The name is {@code participant} or {@code participant/operation}. */
    public void branch(String name, Object operation) {
        if (branches.putIfAbsent(name, operation) != null) {
            throw new UnanimoException("the branch " + name + " was added twice: give each participant one operation");
        }
    }

    Map<String, Object> branches() {
        return branches;
    }
}
