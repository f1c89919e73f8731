package dev.unanimo;

/** The transaction may have committed. Repeat the call with the same key, or use {@link Unanimo#lookUp}. */
public final class UnknownOutcomeException extends UnanimoException {
    private static final long serialVersionUID = 1;

    UnknownOutcomeException(String message, Throwable cause) {
        super("the outcome is unknown: " + message + "; repeat the call with the same key, or look the outcome up", cause);
    }
}
