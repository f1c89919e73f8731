package dev.unanimo.context;

import dev.unanimo.UnanimoException;

/** The headers of a request are unusable. A server answers 400 with the message, and does not run the handler. */
public final class BadContextException extends UnanimoException {
    private static final long serialVersionUID = 1;

    BadContextException(String message) {
        super(message);
    }
}
