package dev.unanimo.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import dev.unanimo.Settings;
import dev.unanimo.Unanimo;
import dev.unanimo.context.Context;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import org.springframework.core.env.StandardEnvironment;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/** Plays a node, which commits if every call has the status 200, and a service. It records what the SDK sends to them. */
final class Peer implements AutoCloseable {
    private static final String ID = "019aa5e2-3c00-7000-8000-000000000007";
    static final String CONTEXT = Context.parse("1;shop;" + ID + ";1763712005000;4870;3030720049b4b79f", "shop").header(600_000);

    /** The key of each begin, or "none". */
    final List<String> keys = new CopyOnWriteArrayList<>();
    /** The calls of each commit. */
    final List<JsonNode> commits = new CopyOnWriteArrayList<>();
    /** The path and the number of each request to the service. */
    final List<String> calls = new CopyOnWriteArrayList<>();
    /** How many of the next commits and aborts have the cause {@code busy}. */
    final AtomicInteger busy = new AtomicInteger();
    /** If set, the answer to every commit and abort. */
    final AtomicReference<String> ending = new AtomicReference<>();
    final Unanimo unanimo;
    private final HttpServer server;

    Peer() {
        try {
            server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0, "/", this::serve);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        server.createContext("/v1/transactions/", this::coordinate);
        server.start();
        var settings = Settings.from(Map.of("UNANIMO_CLUSTER", "shop", "UNANIMO_COORDINATORS", address())::get);
        unanimo = new Unanimo(settings, JsonMapper.shared());
        new JoiningPostProcessor(new StandardEnvironment()).postProcessAfterInitialization(unanimo, "unanimo");
    }

    String url(String path) {
        return "http://" + address() + path;
    }

    private String address() {
        return "127.0.0.1:" + server.getAddress().getPort();
    }

    private void coordinate(HttpExchange exchange) throws IOException {
        var request = JsonMapper.shared().readTree(exchange.getRequestBody());
        var answer = JsonMapper.shared().createObjectNode().put("transaction", ID);
        String path = exchange.getRequestURI().getPath();
        if (path.endsWith("/begin")) {
            keys.add(exchange.getRequestHeaders().getOrDefault("Idempotency-Key", List.of("none")).getFirst().replace("\"", ""));
            answer.put("outcome", "begun").put("context", CONTEXT);
        } else if (ending.get() != null) {
            reply(exchange, 200, ending.get(), 0);
            return;
        } else {
            if (path.endsWith("/commit")) {
                commits.add(request.path("calls"));
            }
            answer.put("outcome", "aborted");
            if (busy.getAndDecrement() > 0) {
                answer.put("cause", "busy").put("may_pass", true);
            } else if (request.path("calls").valueStream().anyMatch(call -> call.path("status").asInt(0) != 200)) {
                answer.put("cause", "failed");
            } else if (path.endsWith("/abort")) {
                answer.put("cause", "requested");
            } else {
                answer.put("outcome", "committed");
            }
        }
        reply(exchange, 200, answer.toString(), 0);
    }

    private void serve(HttpExchange exchange) throws IOException {
        String path = exchange.getRequestURI().getPath();
        calls.add(path + " " + exchange.getRequestHeaders().getFirst("unanimo-call"));
        exchange.getResponseHeaders().set("unanimo-branch", "report");
        exchange.getResponseHeaders().set("Location", "/whole");
        reply(exchange, path.equals("/moved") ? 302 : 200, "receipt", path.equals("/broken") ? 100 : 0);
    }

    private static void reply(HttpExchange exchange, int status, String body, int missingBytes) throws IOException {
        try (exchange) {
            exchange.sendResponseHeaders(status, body.length() + missingBytes);
            exchange.getResponseBody().write(body.getBytes(UTF_8));
            exchange.getResponseBody().flush();
        }
    }

    @Override
    public void close() {
        unanimo.close();
        server.stop(0);
    }
}
