package dev.unanimo.http;

import dev.unanimo.RefusalException;
import dev.unanimo.TransactionAbortedException;
import dev.unanimo.UnanimoException;
import dev.unanimo.UnknownOutcomeException;
import dev.unanimo.context.BadContextException;
import java.util.Optional;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.node.ObjectNode;

/** The reply with which a server answers a bad context, a refusal, or a transaction that is not known to have committed. */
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

    /**
     * Returns the reply if the exception or one of its causes is the SDK's. It leaves out the message, which names services
     * and their errors.
     */
    public static Optional<Problem> ofError(Throwable thrown, ObjectMapper json) {
        return switch (thrown) {
            case null -> Optional.empty();
            case RefusalException refusal -> ofRefusal(refusal, json);
            case TransactionAbortedException aborted -> Optional.of(ofAbort(aborted, json));
            case UnknownOutcomeException _ -> Optional.of(of(504, "Gateway Timeout",
                    json.createObjectNode().put("effect", "unknown").put("detail", "the transaction may have committed"), json));
            case UnanimoException _ -> Optional.of(of(500, "Internal Server Error",
                    json.createObjectNode().put("detail", "the request has failed: see the service's log"), json));
            default -> ofError(thrown.getCause(), json);
        };
    }

    private static Problem ofAbort(TransactionAbortedException aborted, ObjectMapper json) {
        var body = json.createObjectNode().put("cause", aborted.reason()).put("effect", "abort")
                .put("detail", "transaction " + aborted.transaction() + " has aborted, and has changed nothing");
        aborted.refusal(JsonNode.class).ifPresent(refusal -> body.set("refusal", refusal));
        if (aborted.mayPass()) {
            return of(503, "Service Unavailable", body, json);
        }
        return switch (aborted.reason()) {
            case "refused" -> of(409, "Conflict", body, json);
            case "other_request" -> of(422, "Unprocessable Content", body, json);
            default -> of(500, "Internal Server Error", body, json);
        };
    }

    private static Problem of(int status, String title, ObjectNode fields, ObjectMapper json) {
        var body = json.createObjectNode().put("status", status).put("title", title);
        return new Problem(status, json.writeValueAsBytes(body.setAll(fields)));
    }
}
