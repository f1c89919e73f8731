package dev.unanimo;

import java.lang.reflect.Type;
import java.util.Optional;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

/** A committed transaction. */
public final class Committed {
    private final JsonNode answer;
    private final ObjectMapper json;

    private Committed(JsonNode answer, ObjectMapper json) {
        this.answer = answer;
        this.json = json;
    }

    /** Returns the commit that a node has answered, and throws any other outcome. The key may be null. */
    static Committed of(JsonNode answer, String key, ObjectMapper json) {
        return switch (answer.path("outcome").asString()) {
            case "committed" -> new Committed(answer, json);
            case "aborted" -> throw new TransactionAbortedException(answer, json, null);
            default -> throw new UnknownOutcomeException("the node has answered " + answer.path("outcome"), key,
                    answer.path("transaction").asString(null), null);
        };
    }

    public String transaction() {
        return answer.path("transaction").asString();
    }

    /** The result that the initiator has stored under the key. */
    public <T> Optional<T> result(Class<T> type) {
        return storedResult(type);
    }

    /** The result of a participant's one-shot operation. */
    public <T> Optional<T> result(String participant, Class<T> type) {
        return answer.path("results").optional(participant).map(value -> json.treeToValue(value, type));
    }

    <T> Optional<T> storedResult(Type type) {
        return answer.optional("result").map(value -> json.treeToValue(value, json.constructType(type)));
    }
}
