package dev.unanimo;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.json.JsonMapper;

/** The rule for repeating a request, against nodes that always give the same answer. */
class CoordinatorsTest {
    private static final String COMMITTED = "{\"outcome\":\"committed\",\"transaction\":\"t\",\"results\":{\"wallet\":400}}";
    private static final String REJECTED = "{\"reason\":\"UNKNOWN_PARTICIPANT\",\"effect\":\"none\"}";
    private static final String NO_LEADER = "{\"reason\":\"NO_LEADER\",\"effect\":\"unknown\",\"retry_after_ms\":1}";

    private record Received(String key, String identity, String body) {
    }

    private final List<HttpServer> servers = new ArrayList<>();
    private final List<Received> requests = new CopyOnWriteArrayList<>();

    @AfterEach
    void stop() {
        servers.forEach(server -> server.stop(0));
    }

    private String node(int status, String answer) throws IOException {
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0, "/", exchange -> {
            try (exchange) {
                var headers = exchange.getRequestHeaders();
                requests.add(new Received(headers.getFirst("Idempotency-Key"), headers.getFirst("unanimo-cluster-identity"),
                        new String(exchange.getRequestBody().readAllBytes(), UTF_8)));
                exchange.getResponseHeaders().set("unanimo-cluster-identity", "first");
                exchange.sendResponseHeaders(status, 0);
                exchange.getResponseBody().write(answer.getBytes(UTF_8));
            }
        });
        server.start();
        servers.add(server);
        return "127.0.0.1:" + server.getAddress().getPort();
    }

    private static Unanimo connect(String... nodes) {
        return new Unanimo(new Settings("dev", List.of(nodes), Optional.empty(), false), JsonMapper.shared());
    }

    private static Committed submit(Unanimo unanimo) {
        return unanimo.transaction().key("a \"key\"").submit(Map.of("wallet/debit", 600));
    }

    @Test
    void repeatsTheUnchangedRequestAtTheNextNodeAndPinsTheCluster() throws IOException {
        try (var unanimo = connect(node(503, NO_LEADER), node(200, COMMITTED))) {
            assertEquals(Optional.of(400), submit(unanimo).result("wallet", Integer.class));
            submit(unanimo);
        }
        var first = requests.getFirst();
        assertEquals("\"a \\\"key\\\"\"", first.key());
        assertEquals(List.of(first, first, new Received(first.key(), "first", first.body())), requests);
    }

    @Test
    void eachSubmitWithoutAKeyGetsItsOwnAndKeepsItForItsCopies() throws IOException {
        try (var unanimo = connect(node(503, NO_LEADER), node(200, COMMITTED))) {
            var builder = unanimo.transaction();
            builder.submit(Map.of("wallet/debit", 600));
            builder.submit(Map.of("wallet/debit", 600));
        }
        assertEquals(requests.get(0).key(), requests.get(1).key());
        assertNotEquals(requests.get(1).key(), requests.get(2).key());
    }

    @Test
    void aRejectionIsDefiniteUnlessAnEarlierCopyMayHaveCommitted() throws IOException {
        try (var alone = connect(node(422, REJECTED)); var second = connect(node(503, NO_LEADER), node(422, REJECTED))) {
            assertEquals(UnanimoException.class, assertThrows(UnanimoException.class, () -> submit(alone)).getClass());
            assertThrows(UnknownOutcomeException.class, () -> submit(second));
        }
    }
}
