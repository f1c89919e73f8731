package dev.unanimo.context;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Function;
import java.util.regex.Pattern;
import tools.jackson.databind.ObjectMapper;

/**
 * The scope of a handler. A server hides the {@linkplain Wire#isRequestHeader request's headers}, runs the handler under
 * {@link #bind}, and sends every reply with the status and the header {@code unanimo-branch} that {@link #finish} returns.
 */
public final class IncomingCall extends Scope {
    private static final int MAX_DEPTH = 16;
    private static final Pattern NUMBER = Pattern.compile("[0-9]{1,10}(\\.[0-9]{1,10}){0," + (MAX_DEPTH - 1) + "}");
    private static final Set<Integer> REDIRECTS = Set.of(301, 302, 303, 307, 308);

    private final String number;
    private final String path;
    private final List<String> ticketReports = new ArrayList<>();
    private final List<OutgoingCall> calls = new ArrayList<>();
    private boolean readOnly;

    private IncomingCall(Context context, ObjectMapper json, String number, String path) {
        super(context, json);
        this.number = number;
        this.path = path;
    }

    /**
     * Reads the headers of a request, and returns nothing if it has no context.
     *
     * @param headers returns all values of a header
     * @throws BadContextException if the request has to be answered with 400
     */
    public static Optional<IncomingCall> accept(Function<String, List<String>> headers, String cluster, ObjectMapper json) {
        if (headers.apply(Wire.CONTEXT).isEmpty()) {
            return Optional.empty();
        }
        var context = Context.parse(String.join(",", headers.apply(Wire.CONTEXT)), cluster);
        String number = String.join(",", headers.apply(Wire.CALL));
        if (!NUMBER.matcher(number).matches()) {
            throw new BadContextException("the call's number is missing or damaged: send the header unanimo-call");
        }
        return Optional.of(new IncomingCall(context, json, number, String.join(",", headers.apply(Wire.PATH))));
    }

    @Override
    public synchronized void markReadOnly() {
        readOnly = true;
    }

    /** Notes that an exception has left the handler. Its message stays in this process, as it may hold private data. */
    public void fail(Throwable thrown) {
        fail(Failure.unspecified("the handler has thrown " + thrown.getClass().getName() + ": see the service's log"));
    }

    /** Closes the scope, given the status with which the handler replies. */
    public synchronized OutgoingCall.Reply finish(int status) {
        boolean untouched = ticketReports.isEmpty() && calls.isEmpty();
        if (untouched && !readOnly) {
            fail(Failure.unspecified("the handler has neither joined nor made a call: write through a JoiningDataSource, "
                    + "or say that it only reads, with Unanimo.readOnly() or @Transactional(readOnly = true)"));
        }
        // A client that follows a redirect discards its reports, and would commit without this call's work.
        boolean losesReports = !untouched && REDIRECTS.contains(status);
        if (losesReports) {
            forbid("a handler that has joined or made a call cannot redirect: reply with another status");
        }
        var reports = new ArrayList<>(ticketReports);
        for (var call : calls) {
            var reply = call.reply();
            if (!reply.branch().isEmpty()) {
                reports.add(reply.branch());
            }
            reports.add(context().replyReport(call.number(), reply.status()));
        }
        close().ifPresent(failure -> reports.add(context().failureReport(number, failure)));
        String branch = reports.isEmpty() ? context().untouchedReport(number) : String.join(",", reports);
        return new OutgoingCall.Reply(losesReports ? 500 : status, branch);
    }

    @Override
    OutgoingCall addCall(String contextHeader) {
        if (number.split("\\.").length == MAX_DEPTH) {
            throw forbid("calls are nested more than " + MAX_DEPTH + " deep: look for a cycle between the services");
        }
        calls.add(new OutgoingCall(contextHeader, number + "." + (calls.size() + 1), path));
        return calls.getLast();
    }

    @Override
    void addTicket(String participant, String ticket) {
        ticketReports.add(context().ticketReport(number, participant, ticket));
    }
}
