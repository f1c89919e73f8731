package dev.unanimo.conformance;

import dev.unanimo.TransactionAbortedException;
import dev.unanimo.TransactionBuilder;
import dev.unanimo.Unanimo;
import dev.unanimo.UnanimoException;
import dev.unanimo.UnknownOutcomeException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicReference;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.node.ObjectNode;

/** What the test service does, in every stack. docs/reference/conformance.md describes each route. */
public final class Routes {
    /** The SDK's HTTP client. */
    public interface Client {
        void post(String url, String body) throws Exception;
    }

    /** The exception that the kit asks for. */
    private static final class Requested extends RuntimeException {
        private static final long serialVersionUID = 1;
    }

    private static final System.Logger LOG = System.getLogger(Routes.class.getName());

    private final Unanimo unanimo;
    private final Store store;
    private final Client client;
    private final Executor executor;
    private final HttpClient plainClient = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private final List<String> hooks = new CopyOnWriteArrayList<>();

    public Routes(Unanimo unanimo, Store store, Client client, Executor executor) {
        this.unanimo = unanimo;
        this.store = store;
        this.client = client;
        this.executor = executor;
    }

    public static HttpRequest.Builder post(String url, String body) {
        return HttpRequest.newBuilder(URI.create(url)).header("Content-Type", "application/json")
                .POST(HttpRequest.BodyPublishers.ofString(body));
    }

    public List<String> hooks() {
        return hooks;
    }

    public Map<String, Integer> row(String id) throws Exception {
        return Collections.singletonMap("n", store.read(id));
    }

    /** Returns the status of the reply. */
    public int work(JsonNode work) throws Exception {
        String how = work.path("how").asString();
        String id = work.path("id").asString();
        String sql = work.path("sql").asString("");
        switch (how) {
            case "insert", "fail-after", "redirect" -> store.inBlock(block -> block.insert(id));
            case "add" -> store.inBlock(block -> block.increment(id));
            case "fail" -> insertAnd(id, _ -> {
                throw new Requested();
            });
            case "refuse" -> insertAnd(id, _ -> {
                throw Unanimo.refuse(Map.of("missing", 3));
            });
            case "swallow" -> insertAnd(id, block -> attempt(() -> block.insertRaw(id)));
            case "commit", "rollback" -> attempt(() -> insertAnd(id, block -> {
                attempt(how.equals("commit") ? block::commit : block::rollBack);
                attempt(() -> block.insert(id + "-2"));
                attempt(block::commit);
            }));
            case "autocommit", "executor" -> {
                store.inBlock(block -> block.insert(id));
                Runnable stray = () ->
                        attempt(() -> store.executeWithoutBlock("insert into conform_rows values (?, 1)", id + "-2"));
                CompletableFuture.runAsync(stray, how.equals("executor") ? executor : Runnable::run).join();
            }
            case "sql" -> {
                store.inBlock(block -> block.insert(id));
                attempt(() -> store.executeWithoutBlock(sql));
            }
            case "sql-before" -> {
                store.executeWithoutBlock(sql);
                store.inBlock(block -> block.insert(id));
            }
            case "outside" -> insertAnd(id, block -> attempt(() -> Unanimo.outside(() -> {
                block.insertRaw(id + "-outside");
                return null;
            })));
            case "sql-reading" -> {
                store.inBlock(block -> block.insert(id));
                store.reading(block -> {
                    attempt(() -> block.execute(sql));
                    block.execute("select 1");
                });
            }
            case "sql-inside" -> insertAnd(id, block -> attempt(() -> block.execute(sql)));
            case "late" -> {
                var handle = new AtomicReference<Store.Block>();
                insertAnd(id, handle::set);
                attempt(() -> handle.get().overwrite(id));
            }
            case "hook" -> insertAnd(id, block -> block.afterCommit(() -> hooks.add(id)));
            case "cache" -> store.inBlock(block -> block.insertCached(id));
            case "send" -> insertAnd(id, block -> block.send(id));
            case "nothing" -> { }
            case "read" -> {
                Unanimo.readOnly();
                store.read(id);
            }
            default -> throw new IllegalArgumentException("unknown work: " + how);
        }
        return switch (how) {
            case "fail-after" -> 500;
            case "redirect" -> 303;
            default -> 200;
        };
    }

    public int relay(JsonNode request, Map<String, String> headers) throws Exception {
        for (var call : request.path("calls")) {
            String url = call.path("url").asString();
            String body = call.path("body").toString();
            if (call.path("plain").asBoolean(false)) {
                var plain = post(url, body);
                headers.keySet().stream().filter(name -> name.toLowerCase(Locale.ROOT).startsWith("unanimo-"))
                        .forEach(name -> plain.header(name, headers.get(name)));
                attempt(() -> plainClient.send(plain.build(), HttpResponse.BodyHandlers.discarding()));
            } else {
                attempt(() -> client.post(url, body));
            }
        }
        return request.hasNonNull("work") ? work(request.get("work")) : 200;
    }

    public ObjectNode initiate(JsonNode request) {
        return outcome(() -> transaction(request).call(JsonNode.class, transaction -> {
            request.path("branches").forEachEntry(transaction::branch);
            return interact(request);
        }));
    }

    /** The body of an interactive transaction. */
    public JsonNode interact(JsonNode request) throws Exception {
        relay(request, Map.of());
        if (request.hasNonNull("refuse")) {
            throw Unanimo.refuse(request.get("refuse"));
        }
        if (request.path("throw").asBoolean(false)) {
            throw new Requested();
        }
        return request.get("result");
    }

    public ObjectNode submit(JsonNode request) {
        return outcome(() -> {
            var branches = new LinkedHashMap<String, JsonNode>();
            request.path("branches").forEachEntry(branches::put);
            return transaction(request).submit(branches).result(JsonNode.class).orElse(null);
        });
    }

    public ObjectNode outcome(Callable<JsonNode> transaction) {
        var answer = unanimo.json().createObjectNode();
        try {
            answer.set("result", transaction.call()).put("outcome", "committed");
        } catch (TransactionAbortedException e) {
            answer.put("outcome", "aborted").put("cause", e.reason()).put("message", e.getMessage());
            e.refusal(JsonNode.class).ifPresent(value -> answer.set("refusal", value));
        } catch (UnanimoException e) {
            answer.put("outcome", e instanceof UnknownOutcomeException ? "unknown" : "error").put("message", e.getMessage());
        } catch (Exception e) {
            answer.put("outcome", "aborted").put("message", e.toString());
        }
        return answer;
    }

    private TransactionBuilder transaction(JsonNode request) {
        var transaction = unanimo.transaction();
        if (request.hasNonNull("key")) {
            transaction.key(request.get("key").asString());
        }
        if (request.hasNonNull("timeout_ms")) {
            transaction.timeout(Duration.ofMillis(request.get("timeout_ms").asLong()));
        }
        return transaction;
    }

    private void insertAnd(String id, Store.Body rest) throws Exception {
        store.inBlock(block -> {
            block.insert(id);
            rest.run(block);
        });
    }

    private static void attempt(Store.Step step) {
        try {
            step.run();
        } catch (Exception e) {
            LOG.log(System.Logger.Level.DEBUG, "ignored an error", e);
        }
    }
}
