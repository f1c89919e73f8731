package dev.unanimo;

import dev.unanimo.Coordinators.Request;
import dev.unanimo.context.Attempt;
import dev.unanimo.context.Context;
import dev.unanimo.context.Scope;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Flow;
import java.util.function.Consumer;
import java.util.stream.BaseStream;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.node.ObjectNode;
import tools.jackson.databind.util.RawValue;

/**
 * Sets the options of a transaction, and runs it. Each method that runs one returns after a commit, and otherwise throws
 * {@link TransactionAbortedException}, {@link UnknownOutcomeException}, or a plain {@link UnanimoException} for a rejected
 * request.
 */
public final class TransactionBuilder {
    static final Duration DEFAULT_TIMEOUT = Duration.ofSeconds(30);
    /** For a request that waits for no participant. */
    static final Duration QUICK_TRY = Duration.ofSeconds(3);
    private static final Duration LONGEST_TRY = Duration.ofSeconds(10);

    private final Coordinators coordinators;
    private final String cluster;
    private final ObjectMapper json;
    private final List<Runnable> preconditions;
    private final List<Consumer<Attempt>> attemptListeners;
    private String key;
    private String after;
    private Duration timeout = DEFAULT_TIMEOUT;

    TransactionBuilder(Coordinators coordinators, String cluster, ObjectMapper json, List<Runnable> preconditions,
            List<Consumer<Attempt>> attemptListeners) {
        this.coordinators = coordinators;
        this.cluster = cluster;
        this.json = json;
        this.preconditions = preconditions;
        this.attemptListeners = attemptListeners;
    }

    /** At most one transaction commits under a key, and a repeated call returns its outcome. */
    public TransactionBuilder key(String key) {
        this.key = checkKey(key);
        return this;
    }

    static String checkKey(String key) {
        if (key == null || !key.matches("[ -~]{1,128}")) {
            throw new UnanimoException("the key is null or malformed: use 1 to 128 printable ASCII characters");
        }
        return key;
    }

    /** Limits the work and its attempts, and then the wait for the outcome. The default is 30 seconds. */
    public TransactionBuilder timeout(Duration timeout) {
        if (timeout.toMillis() < 1 || timeout.compareTo(Duration.ofMinutes(10)) > 0) {
            throw new UnanimoException("the timeout is " + timeout + ": use one between a millisecond and ten minutes");
        }
        this.timeout = timeout;
        return this;
    }

    /** Lets {@link #submit} try again after an abort that was not final. */
    public TransactionBuilder after(TransactionAbortedException aborted) {
        after = aborted.transaction();
        return this;
    }

    /** Runs a one-shot transaction, with an operation for each {@code participant} or {@code participant/operation}. */
    public Committed submit(Map<String, ?> branches) {
        refuseNesting();
        String requestKey = key != null ? key : UUID.randomUUID().toString();
        var body = json.createObjectNode();
        branches.forEach(body.putObject("branches")::putPOJO);
        if (after != null) {
            body.put("after", after);
        }
        return Committed.of(coordinators.send(deciding("", requestKey, null, body), timeout), requestKey, json);
    }

    /** Runs an interactive transaction. An exception aborts it, and is thrown again unless a call or a join has failed. */
    public <E extends Throwable> Committed run(Transaction.Action<E> action) throws E {
        return this.<Void, E>interact(transaction -> {
            action.run(transaction);
            return null;
        }).committed();
    }

    /** Like {@link #run}, with a result. Under a key it is stored, so that a repeated call returns the same. */
    public <T, E extends Throwable> T call(Class<T> type, Transaction.Work<T, E> work) throws E {
        return call((Type) type, work);
    }

    /** Like {@link #call(Class, Transaction.Work)}, for a generic type. */
    public <T, E extends Throwable> T call(Type type, Transaction.Work<T, E> work) throws E {
        var success = interact(work);
        return success.isOwn() ? success.value() : success.committed().<T>storedResult(type).orElse(null);
    }

    /** A commit. If it is that of another call under the same key, there is no value. */
    private record Success<T>(Committed committed, boolean isOwn, T value) {
    }

    private <T, E extends Throwable> Success<T> interact(Transaction.Work<T, E> work) throws E {
        refuseNesting();
        preconditions.forEach(Runnable::run);
        long deadline = System.nanoTime() + timeout.toNanos();
        for (int attempts = 1;; attempts++) {
            JsonNode begun = begin(Duration.ofNanos(deadline - System.nanoTime()));
            if (!begun.path("outcome").asString().equals("begun")) {
                return new Success<>(Committed.of(begun, key, json), false, null);
            }
            var attempt = new Attempt(Context.parse(begun.path("context").asString(), cluster), json);
            attemptListeners.forEach(listener -> listener.accept(attempt));
            Success<T> success = null;
            try {
                success = attempt(begun, attempt, work);
                return success;
            } catch (TransactionAbortedException e) {
                // The margin leaves the next attempt time to begin, so that the caller hears this abort and not a timeout.
                long latest = deadline - timeout.toNanos() / 4;
                boolean repeatable = key != null && e.mayPass() && e.transaction().equals(attempt.context().transaction());
                if (repeatable && attempt.retryObstacle().isPresent()) {
                    e.addSuppressed(new UnanimoException("no attempt follows, because " + attempt.retryObstacle().get()));
                    throw e;
                }
                if (!repeatable || !Coordinators.pause(Coordinators.backoffMillis(attempts), latest)) {
                    throw e;
                }
            } finally {
                if (success == null || !success.isOwn()) {
                    attempt.runAbortActions();
                }
            }
        }
    }

    private JsonNode begin(Duration remaining) {
        String body = json.createObjectNode().put("timeout_ms", timeout.toMillis()).toString();
        try {
            return coordinators.send(new Request("/begin", key, null, body, QUICK_TRY), remaining);
        } catch (UnknownOutcomeException e) {
            throw key != null ? e : new UnanimoException("no transaction has begun: check that the cluster at "
                    + "UNANIMO_COORDINATORS runs, or start one with `unanimo dev`", e);
        }
    }

    private <T, E extends Throwable> Success<T> attempt(JsonNode begun, Attempt attempt, Transaction.Work<T, E> work) throws E {
        var transaction = new Transaction(attempt.context().transaction());
        T value;
        Request request;
        try {
            value = attempt.bind().call(() -> work.run(transaction));
            refuseLazy(value);
            request = commit(begun, attempt.finishForCommit(), transaction, value);
        } catch (Throwable thrown) {
            JsonNode answer = abort(begun, attempt, thrown);
            if (answer == null) {
                throw thrown;
            }
            if (!answer.path("outcome").asString().equals("aborted")) {
                return new Success<>(Committed.of(answer, key, json), false, null);
            }
            if (answer.path("cause").asString().equals("requested") || thrown instanceof Error) {
                throw thrown;
            }
            throw new TransactionAbortedException(answer, json, thrown);
        }
        JsonNode answer;
        try {
            answer = coordinators.send(request, timeout);
        } catch (UnknownOutcomeException e) {
            throw e;
        } catch (UnanimoException rejection) {
            abort(begun, attempt, rejection);
            throw rejection;
        }
        var committed = Committed.of(answer, key, json);
        return new Success<>(committed, committed.transaction().equals(transaction.id()), value);
    }

    /** Releases the locks at once. Returns null if no node answers, in which case the agents do so at the deadline. */
    private JsonNode abort(JsonNode begun, Attempt attempt, Throwable cause) {
        try {
            return coordinators.send(ending(begun, attempt.finishForAbort(), "/abort", json.createObjectNode()), tryTime());
        } catch (UnanimoException e) {
            cause.addSuppressed(e);
            return null;
        }
    }

    private Request commit(JsonNode begun, Attempt.Summary summary, Transaction transaction, Object result) {
        var body = json.createObjectNode();
        if (summary.refusal().isPresent()) {
            return ending(begun, summary, "/abort", body);
        }
        if (!transaction.branches().isEmpty()) {
            transaction.branches().forEach(body.putObject("branches")::putPOJO);
        }
        if (key != null && result != null) {
            body.putPOJO("result", result);
        }
        return ending(begun, summary, "/commit", body);
    }

    private Request ending(JsonNode begun, Attempt.Summary summary, String verb, ObjectNode body) {
        var calls = body.putArray("calls");
        for (var reply : summary.calls()) {
            var call = calls.addObject();
            if (reply.status() != 0) {
                call.put("status", reply.status()).put("branch", reply.branch().isEmpty() ? null : reply.branch());
            }
        }
        summary.refusal().ifPresent(value -> body.put("message", value).putRawValue("refusal", new RawValue(value)));
        begun.optional("after").ifPresent(previous -> body.set("after", previous));
        String id = begun.path("transaction").asString();
        return deciding("/" + id + verb, key, id, body);
    }

    private Request deciding(String path, String requestKey, String id, ObjectNode body) {
        body.put("timeout_ms", tryTime().toMillis());
        return new Request(path, requestKey, id, json.writeValueAsString(body), tryTime().plusSeconds(1));
    }

    private Duration tryTime() {
        return timeout.compareTo(LONGEST_TRY) < 0 ? timeout : LONGEST_TRY;
    }

    private static void refuseLazy(Object result) {
        if (result instanceof Callable || result instanceof BaseStream || result instanceof Flow.Publisher
                || result != null && isReactive(result.getClass())) {
            throw new UnanimoException("the result is a " + result.getClass().getName() + ", whose work would run after the "
                    + "commit, and apart from it: finish the work within the transaction, and return its value");
        }
    }

    /** By name, because the SDK does not depend on Reactive Streams. */
    private static boolean isReactive(Class<?> type) {
        return type != null && (type.getName().equals("org.reactivestreams.Publisher") || isReactive(type.getSuperclass())
                || Stream.of(type.getInterfaces()).anyMatch(TransactionBuilder::isReactive));
    }

    private static void refuseNesting() {
        if (Scope.current().isPresent()) {
            throw new UnanimoException("this thread is in a transaction already: do the work in that one, "
                    + "or begin an independent one in Unanimo.outside");
        }
    }
}
