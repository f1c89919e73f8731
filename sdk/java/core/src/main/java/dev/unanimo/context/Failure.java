package dev.unanimo.context;

import java.util.Locale;

/**
 * Why a transaction can only be aborted.
 *
 * @param participant its name, or empty
 * @param text what has happened, and the remedy
 * @param value the JSON of a refusal, or empty
 */
public record Failure(Cause cause, String participant, String text, String value) {
    public enum Cause {
        /** The node takes the cause from the status of the reply. */
        UNSPECIFIED, REFUSED, BUSY, FAILED, DEADLINE;

        String field() {
            return this == UNSPECIFIED ? "" : name().toLowerCase(Locale.ROOT);
        }
    }

    public Failure(Cause cause, String participant, String text) {
        this(cause, participant, text, "");
    }

    public static Failure unspecified(String text) {
        return new Failure(Cause.UNSPECIFIED, "", text);
    }
}
