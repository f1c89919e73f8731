package dev.unanimo;

/** Leaves a handler or a transaction that refuses. {@link Unanimo#refuse} makes one, and a server answers it with 409. */
public final class RefusalException extends UnanimoException {
    private static final long serialVersionUID = 1;

    private final transient Object value;

    RefusalException(Object value) {
        super("refused: " + value);
        this.value = value;
    }

    public Object value() {
        return value;
    }
}
