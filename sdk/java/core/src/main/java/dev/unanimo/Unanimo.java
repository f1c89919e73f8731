package dev.unanimo;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.unanimo.context.Attempt;
import dev.unanimo.context.IncomingCall;
import dev.unanimo.context.Scope;
import java.net.URLEncoder;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executor;
import java.util.function.Consumer;
import java.util.function.Function;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.json.JsonMapper;

/** The client of a cluster. One serves all threads of a process. The static methods concern the thread's transaction. */
public final class Unanimo implements AutoCloseable {
    private final String cluster;
    private final ObjectMapper json;
    private final Coordinators coordinators;
    private final List<Runnable> preconditions = new CopyOnWriteArrayList<>();
    private final List<Consumer<Attempt>> attemptListeners = new CopyOnWriteArrayList<>();

    /** Reads the settings from the environment. */
    public Unanimo() {
        this(Settings.fromEnvironment(), JsonMapper.shared());
    }

    /** @param json maps operations, results and refusals */
    public Unanimo(Settings settings, ObjectMapper json) {
        this.cluster = settings.cluster();
        this.json = json;
        this.coordinators = new Coordinators(settings);
    }

    public TransactionBuilder transaction() {
        return new TransactionBuilder(coordinators, cluster, json, preconditions, attemptListeners);
    }

    /** For the adapter of a framework: adds a check that throws if this thread must not begin an interactive transaction. */
    public void addPrecondition(Runnable check) {
        preconditions.add(check);
    }

    /** For the adapter of a framework: adds a listener that runs on the initiator's thread before the body of each attempt. */
    public void addAttemptListener(Consumer<Attempt> listener) {
        attemptListeners.add(listener);
    }

    /**
     * Returns the commit under a key, or nothing if the key is unused.
     *
     * @throws TransactionAbortedException if its latest attempt has aborted
     * @throws UnknownOutcomeException if that is undecided
     */
    public Optional<Committed> lookUp(String key) {
        var answer = get("?key=" + encode(TransactionBuilder.checkKey(key)), key, null);
        boolean unused = answer.path("outcome").asString().equals("unused");
        return unused ? Optional.empty() : Optional.of(Committed.of(answer, key, json));
    }

    /**
     * Returns the commit of the transaction with this id.
     *
     * @throws TransactionAbortedException if it has aborted
     * @throws UnknownOutcomeException if it is undecided, as it also is if no node has received its commit
     */
    public Committed lookUpTransaction(String id) {
        return Committed.of(get("/" + encode(id), null, id), null, json);
    }

    private JsonNode get(String path, String key, String id) {
        var request = new Coordinators.Request(path, key, id, null, TransactionBuilder.QUICK_TRY);
        return coordinators.send(request, TransactionBuilder.DEFAULT_TIMEOUT);
    }

    private static String encode(String text) {
        return URLEncoder.encode(text, UTF_8).replace("+", "%20");
    }

    /** For the adapter of an HTTP server: see {@link IncomingCall#accept}. */
    public Optional<IncomingCall> accept(Function<String, List<String>> headers) {
        return IncomingCall.accept(headers, cluster, json);
    }

    /** The mapper of operations, results and refusals. */
    public ObjectMapper json() {
        return json;
    }

    /** Says that the handler only reads. Otherwise one that has neither joined nor made a call aborts the transaction. */
    public static void readOnly() {
        Scope.current().ifPresent(Scope::markReadOnly);
    }

    /** Aborts the transaction with a value that its initiator can read. Throw the result. */
    public static RefusalException refuse(Object value) {
        Scope.current().ifPresent(scope -> scope.refuse(value));
        return new RefusalException(value);
    }

    /** Runs work that stays whatever the outcome is, such as a call to a service that does not know Unanimo. */
    public static <T, E extends Throwable> T outside(ScopedValue.CallableOp<T, E> work) throws E {
        return Scope.outside().call(work);
    }

    /** Returns a task that runs in this thread's transaction, on whichever thread. */
    public static Runnable propagate(Runnable task) {
        return Scope.current().<Runnable>map(scope -> () -> scope.bind().run(task)).orElse(task);
    }

    /** Returns an executor whose tasks run in the transaction of the thread that submits them. */
    public static Executor propagating(Executor executor) {
        return task -> executor.execute(propagate(task));
    }

    @Override
    public void close() {
        coordinators.close();
    }
}
