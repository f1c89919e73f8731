package dev.unanimo.context;

import dev.unanimo.context.Failure.Cause;
import dev.unanimo.context.OutgoingCall.Reply;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.Supplier;
import tools.jackson.databind.ObjectMapper;

/** The scope of the initiator. Its own tickets and its failure are listed as calls. */
public final class Attempt extends Scope {
    /** All calls in the order of their numbers, and the JSON of the initiator's own refusal. */
    public record Summary(List<Reply> calls, Optional<String> refusal) {
    }

    private final List<Supplier<Reply>> calls = new ArrayList<>();
    private final List<Runnable> abortActions = new ArrayList<>();
    private String retryObstacle;

    public Attempt(Context context, ObjectMapper json) {
        super(context, json);
    }

    /** Closes the scope for a commit. The node aborts instead if there was a failure. */
    public synchronized Summary finishForCommit() {
        return summarise(close());
    }

    /** Closes the scope after an exception. A mere rollback is left out, so that the exception remains the cause. */
    public synchronized Summary finishForAbort() {
        return summarise(close().filter(failure -> failure.cause() != Cause.UNSPECIFIED));
    }

    @Override
    public synchronized void afterAbort(Runnable action) {
        abortActions.add(action);
    }

    public synchronized void runAbortActions() {
        abortActions.forEach(Runnable::run);
    }

    /** Says why the body must not run again after an abort, and the remedy. */
    public synchronized void forbidRetry(String reason) {
        retryObstacle = reason;
    }

    public synchronized Optional<String> retryObstacle() {
        return Optional.ofNullable(retryObstacle);
    }

    private Summary summarise(Optional<Failure> failure) {
        var replies = new ArrayList<>(calls.stream().map(Supplier::get).toList());
        var refusal = failure.filter(own -> own.cause() == Cause.REFUSED).map(Failure::value);
        if (refusal.isEmpty()) {
            failure.ifPresent(own -> replies.add(new Reply(500, context().failureReport(nextNumber(), own))));
        }
        return new Summary(replies, refusal);
    }

    private String nextNumber() {
        return Integer.toString(calls.size() + 1);
    }

    @Override
    OutgoingCall addCall(String contextHeader) {
        var call = new OutgoingCall(contextHeader, nextNumber(), "");
        calls.add(call::reply);
        return call;
    }

    @Override
    void addTicket(String participant, String ticket) {
        var reply = new Reply(200, context().ticketReport(nextNumber(), participant, ticket));
        calls.add(() -> reply);
    }
}
