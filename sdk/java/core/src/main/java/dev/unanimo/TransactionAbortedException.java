package dev.unanimo;

import java.util.Optional;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

/** The transaction has aborted, and has changed nothing. */
// Spring takes every exception with the simple name AbortedException for a client that has gone.
public final class TransactionAbortedException extends UnanimoException {
    private static final long serialVersionUID = 1;

    private final transient JsonNode answer;
    private final transient ObjectMapper json;

    TransactionAbortedException(JsonNode answer, ObjectMapper json, Throwable cause) {
        super("transaction " + answer.path("transaction").asString() + " has aborted (" + answer.path("cause").asString()
                + "): " + answer.path("message").asString(), cause);
        this.answer = answer;
        this.json = json;
    }

    public String transaction() {
        return answer.path("transaction").asString();
    }

    /** The cause as the cluster names it, such as {@code refused}, {@code busy}, {@code failed} or {@code deadline}. */
    public String reason() {
        return answer.path("cause").asString();
    }

    /** Whether it is worth trying again at once. */
    public boolean mayPass() {
        return answer.path("may_pass").asBoolean();
    }

    /** Whether this is the key's answer for good. */
    public boolean isFinal() {
        return answer.path("final").asBoolean();
    }

    /** The participant that has refused or failed. */
    public Optional<String> participant() {
        return answer.optional("participant").map(JsonNode::asString);
    }

    /** The value of a typed refusal. */
    public <T> Optional<T> refusal(Class<T> type) {
        return answer.optional("refusal").map(value -> json.treeToValue(value, type));
    }
}
