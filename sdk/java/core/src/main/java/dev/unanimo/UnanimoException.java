package dev.unanimo;

/** An error of the SDK or the cluster. The message names the remedy. */
public class UnanimoException extends RuntimeException {
    private static final long serialVersionUID = 1;

    public UnanimoException(String message) {
        this(message, null);
    }

    public UnanimoException(String message, Throwable cause) {
        super("unanimo: " + message, cause);
    }
}
