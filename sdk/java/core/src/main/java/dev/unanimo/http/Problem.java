package dev.unanimo.http;

import dev.unanimo.RefusalException;
import dev.unanimo.context.BadContextException;
import java.util.Optional;
import tools.jackson.databind.ObjectMapper;

/** The reply with which a server answers a bad context or a refusal. */
public record Problem(int status, byte[] body) {
    public static final String CONTENT_TYPE = "application/problem+json";

    public static Problem of(BadContextException error, ObjectMapper json) {
        var body = json.createObjectNode().put("status", 400).put("title", "Bad Request").put("cause", "failed")
                .put("effect", "none").put("detail", error.getMessage());
        return new Problem(400, json.writeValueAsBytes(body));
    }

    /** Returns the reply if a refusal is the exception or one of its causes. */
    public static Optional<Problem> ofRefusal(Throwable thrown, ObjectMapper json) {
        for (Throwable cause = thrown; cause != null; cause = cause.getCause()) {
            if (cause instanceof RefusalException refusal) {
                var body = json.createObjectNode().put("status", 409).put("title", "Conflict").put("cause", "refused")
                        .put("effect", "abort").put("detail", refusal.getMessage()).putPOJO("refusal", refusal.value());
                return Optional.of(new Problem(409, json.writeValueAsBytes(body)));
            }
        }
        return Optional.empty();
    }
}
