package dev.unanimo.context;

import java.util.List;
import java.util.Map;

/** A call to another service. Until {@link #replied} it counts as unanswered, which aborts the transaction. */
public final class OutgoingCall {
    /** What a call has returned. The status is 0 without a reply, and the branch is empty without the header. */
    public record Reply(int status, String branch) {
    }

    private final String number;
    private final Map<String, String> headers;
    private volatile Reply reply = new Reply(0, "");

    OutgoingCall(String context, String number, String path) {
        this.number = number;
        this.headers = path.isEmpty()
                ? Map.of(Wire.CONTEXT, context, Wire.CALL, number)
                : Map.of(Wire.CONTEXT, context, Wire.CALL, number, Wire.PATH, path);
    }

    /** The headers to set on the request. */
    public Map<String, String> headers() {
        return headers;
    }

    /**
     * Records the status of the reply, and all values of its header {@code unanimo-branch}. Receive the whole body first:
     * if that breaks off, the application may repeat the call, and both would commit.
     */
    public void replied(int status, List<String> branches) {
        reply = new Reply(status, String.join(",", branches));
    }

    String number() {
        return number;
    }

    Reply reply() {
        return reply;
    }
}
