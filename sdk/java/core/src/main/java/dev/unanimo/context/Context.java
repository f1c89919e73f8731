package dev.unanimo.context;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/** The header {@code unanimo-context}, whose remaining time runs down, and the reports that answer it. */
public final class Context {
    private static final Pattern FORM =
            Pattern.compile("1;([\\w.-]+);([0-9a-f-]{36});([0-9]{1,20});([0-9]{1,14});[0-9a-f]{16}");
    private static final int TEXT_LIMIT = 384;
    private static final int VALUE_LIMIT = 512;

    private final String cluster;
    private final String transaction;
    private final String deadline;
    private final long lifetimeMillis;
    private final long received = System.nanoTime();

    private Context(String cluster, String transaction, String deadline, long lifetimeMillis) {
        this.cluster = cluster;
        this.transaction = transaction;
        this.deadline = deadline;
        this.lifetimeMillis = lifetimeMillis;
    }

    /** @throws BadContextException if the header is damaged, expired, or of another cluster */
    public static Context parse(String header, String cluster) {
        var fields = FORM.matcher(header);
        if (!fields.matches() || !header.equals(Wire.tagged(Wire.CONTEXT, header.substring(0, header.lastIndexOf(';'))))) {
            throw new BadContextException("the context is damaged: pass the header unanimo-context on unchanged");
        }
        var context = new Context(fields.group(1), fields.group(2), fields.group(3), Long.parseLong(fields.group(4)));
        if (!context.cluster.equals(cluster)) {
            throw new BadContextException("the context is of another cluster, " + context.cluster
                    + ", and this process belongs to " + cluster + ": check UNANIMO_CLUSTER");
        }
        if (context.lifetimeMillis == 0) {
            throw new BadContextException(context.expiry());
        }
        return context;
    }

    public String cluster() {
        return cluster;
    }

    public String transaction() {
        return transaction;
    }

    public long remainingMillis() {
        return Math.max(0, lifetimeMillis - TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - received));
    }

    public String header(long remainingMillis) {
        return Wire.tagged(Wire.CONTEXT, "1", cluster, transaction, deadline, Long.toString(remainingMillis));
    }

    String expiry() {
        return "the context has expired: the deadline of transaction " + transaction
                + " has passed; give it a timeout that covers all calls";
    }

    String ticketReport(String call, String participant, String ticket) {
        return Wire.tagged(Wire.BRANCH, "4", cluster, transaction, participant, ticket, "joined", call);
    }

    String replyReport(String call, int status) {
        return Wire.tagged(Wire.BRANCH, "5", cluster, transaction, "", Integer.toString(status), "replied", call);
    }

    String untouchedReport(String call) {
        return Wire.tagged(Wire.BRANCH, "3", cluster, transaction, "", "", "untouched", call, "", "");
    }

    String failureReport(String call, Failure failure) {
        if (failure.value().getBytes(UTF_8).length > VALUE_LIMIT) {
            // Without a participant the refusal does not become the answer under a key.
            return failureReport(call, new Failure(failure.cause(), "", "the refusal has more than " + VALUE_LIMIT
                    + " bytes, so only the body of the reply has it: " + failure.value()));
        }
        return Wire.tagged(Wire.BRANCH, "3", cluster, transaction, failure.participant(), failure.cause().field(), "refused",
                call, Wire.encode(failure.text(), TEXT_LIMIT), Wire.encode(failure.value(), VALUE_LIMIT));
    }
}
