package dev.unanimo.context;

import dev.unanimo.UnanimoException;
import dev.unanimo.context.Failure.Cause;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import tools.jackson.databind.ObjectMapper;

/**
 * What one process does within a transaction: the handler of a call, or one attempt of the initiator.
 *
 * <p>A scope collects calls, tickets and the first failure from any thread. It judges none of them, because the node does.
 * Once it is closed nothing joins and no call is sent, since no report could tell of it.
 */
public abstract sealed class Scope permits IncomingCall, Attempt {
    private static final ScopedValue<Optional<Scope>> CURRENT = ScopedValue.newInstance();

    private final Context context;
    private final ObjectMapper json;
    private final List<String> openBranches = new ArrayList<>();
    private String lastParticipant = "";
    private Failure failure;
    private boolean closed;

    Scope(Context context, ObjectMapper json) {
        this.context = context;
        this.json = json;
    }

    public static Optional<Scope> current() {
        return currentOr(Optional.empty());
    }

    /** Returns {@code fallback} on a thread that is neither in a scope nor explicitly {@link #outside} of one. */
    public static Optional<Scope> currentOr(Optional<Scope> fallback) {
        return CURRENT.orElse(fallback);
    }

    /** Binds no transaction. */
    public static ScopedValue.Carrier outside() {
        return ScopedValue.where(CURRENT, Optional.empty());
    }

    /** Binds this scope, as in {@code scope.bind().run(handler)}. */
    public final ScopedValue.Carrier bind() {
        return ScopedValue.where(CURRENT, Optional.of(this));
    }

    public final Context context() {
        return context;
    }

    public final synchronized boolean isOpen() {
        return !closed;
    }

    /** Dooms the transaction. The first failure with a cause is reported, because later ones may be its consequences. */
    public final synchronized void fail(Failure next) {
        if (!closed && (failure == null || failure.cause() == Cause.UNSPECIFIED && next.cause() != Cause.UNSPECIFIED)) {
            failure = next;
        }
    }

    /** Dooms the transaction, and returns the exception that tells the application so. */
    public final UnanimoException forbid(String text) {
        fail(new Failure(Cause.FAILED, "", text));
        return new UnanimoException(text);
    }

    /** Dooms the transaction with a typed refusal. */
    public final synchronized void refuse(Object value) {
        String text = json.writeValueAsString(value);
        fail(new Failure(Cause.REFUSED, lastParticipant, text, text));
    }

    /** Notes that the handler only reads. */
    public void markReadOnly() {
    }

    /** Registers an action that discards state of this process. It runs only at the initiator, if it sees no commit. */
    public void afterAbort(Runnable action) {
    }

    /** Notes a joined SQL transaction, which dooms the scope until it has ended. Returns false if the scope is closed. */
    public final synchronized boolean beginBranch(String participant) {
        if (!closed) {
            openBranches.add(participant);
            lastParticipant = participant;
        }
        return !closed;
    }

    /** Ends a branch with its ticket. Returns false if the scope is closed, in which case an agent voids the ticket. */
    public final synchronized boolean endBranch(String participant, String ticket) {
        if (!closed) {
            openBranches.remove(participant);
            addTicket(participant, ticket);
        }
        return !closed;
    }

    /** Ends a branch that has no ticket. */
    public final synchronized void failBranch(String participant, Failure reason) {
        openBranches.remove(participant);
        fail(reason);
    }

    /**
     * Numbers a call. The caller sends it with {@link OutgoingCall#headers}, and follows no redirect.
     *
     * @throws UnanimoException if no call may be sent
     */
    public final synchronized OutgoingCall beginCall() {
        if (closed) {
            throw new UnanimoException("this process has finished its part of transaction " + context.transaction()
                    + ": wait for all calls before you return, or make this one in Unanimo.outside");
        }
        long remaining = context.remainingMillis();
        if (remaining == 0) {
            fail(new Failure(Cause.DEADLINE, "", context.expiry()));
            throw new UnanimoException(context.expiry());
        }
        return addCall(context.header(remaining));
    }

    abstract OutgoingCall addCall(String contextHeader);

    abstract void addTicket(String participant, String ticket);

    /** Closes the scope, and returns its failure. */
    final synchronized Optional<Failure> close() {
        if (!openBranches.isEmpty()) {
            fail(new Failure(Cause.FAILED, openBranches.getFirst(),
                    "a joined SQL transaction is still open: commit it before the handler or the transaction returns"));
        }
        closed = true;
        return Optional.ofNullable(failure);
    }
}
