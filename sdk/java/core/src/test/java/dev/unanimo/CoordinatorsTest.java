package dev.unanimo;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.math.BigDecimal;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.json.JsonMapper;

/** The rule for repeating a request, against nodes that begin, and otherwise always give the same answer. */
class CoordinatorsTest {
    private static final String COMMITTED = "{\"outcome\":\"committed\",\"transaction\":\"t\",\"results\":{\"wallet\":400}}";
    private static final String REJECTED = "{\"reason\":\"UNKNOWN_PARTICIPANT\",\"effect\":\"none\"}";
    private static final String NO_LEADER = "{\"reason\":\"NO_LEADER\",\"effect\":\"unknown\",\"retry_after_ms\":1}";
    private static final String LOST = "{\"reason\":\"WRONG_CLUSTER\",\"effect\":\"unknown\"}";
    private static final String ID = "019aa5e2-3c00-7000-8000-000000000007";
    private static final String BEGUN = "{\"outcome\":\"begun\",\"transaction\":\"" + ID + "\",\"context\":\"1;shop;" + ID
            + ";1763712005000;4870;3030720049b4b79f\"}";

    private record Received(String target, String key, String identity, String body) {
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
                requests.add(new Received(exchange.getRequestURI().toString(), headers.getFirst("Idempotency-Key"),
                        headers.getFirst("unanimo-cluster-identity"),
                        new String(exchange.getRequestBody().readAllBytes(), UTF_8)));
                exchange.getResponseHeaders().set("unanimo-cluster-identity", "first");
                exchange.sendResponseHeaders(status, 0);
                exchange.getResponseBody().write(answer.getBytes(UTF_8));
            }
        });
        server.createContext("/v1/transactions/begin", exchange -> {
            try (exchange) {
                exchange.sendResponseHeaders(200, 0);
                exchange.getResponseBody().write(BEGUN.getBytes(UTF_8));
            }
        });
        server.start();
        servers.add(server);
        return "127.0.0.1:" + server.getAddress().getPort();
    }

    private static Unanimo connect(String... nodes) {
        return new Unanimo(new Settings("shop", List.of(nodes), Optional.empty(), false), JsonMapper.shared());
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
        assertEquals(List.of(first, first, new Received(first.target(), first.key(), "first", first.body())), requests);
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

    @Test
    void anUnknownOutcomeHasTheKeyThatSubmitHasMade() throws IOException {
        try (var unanimo = connect(node(412, LOST))) {
            var unknown = assertThrows(UnknownOutcomeException.class, () -> unanimo.transaction().submit(Map.of("wallet", 1)));
            String key = requests.getFirst().key().replace("\"", "");
            assertTrue(unknown.getMessage().contains(key), unknown.getMessage());
            assertEquals(Optional.of(key), unknown.key());
        }
    }

    @Test
    void anUnknownOutcomeWithoutAKeyIsLookedUpByItsId() throws IOException {
        try (var unanimo = connect(node(412, LOST)); var later = connect(node(200, COMMITTED))) {
            var unknown = assertThrows(UnknownOutcomeException.class, () -> unanimo.transaction().run(_ -> { }));
            assertTrue(unknown.getMessage().contains(ID), unknown.getMessage());
            assertFalse(unknown.getMessage().contains("repeat the call with"), unknown.getMessage());
            assertEquals(Optional.empty(), unknown.key());
            assertEquals("t", later.lookUpTransaction(unknown.transaction().orElseThrow()).transaction());
            assertEquals(new Received("/v1/transactions/" + ID, null, null, ""), requests.getLast());
        }
    }

    @Test
    void aKeyIsNeitherNullNorEmpty() throws IOException {
        try (var unanimo = connect(node(200, COMMITTED))) {
            for (String key : new String[] {null, ""}) {
                assertThrows(UnanimoException.class, () -> unanimo.transaction().key(key));
                assertThrows(UnanimoException.class, () -> unanimo.lookUp(key));
            }
        }
    }

    @Test
    void numbersKeepTheirDigits() throws IOException {
        String numbers = "[9007199254740993,0.12345678901234567891]";
        var values = List.of(9007199254740993L, new BigDecimal("0.12345678901234567891"));
        try (var unanimo = connect(node(200, COMMITTED.replace("400", numbers)))) {
            var committed = unanimo.transaction().submit(Map.of("wallet", values));
            assertEquals(Optional.of(values), committed.result("wallet", Object.class));
        }
        assertTrue(requests.getFirst().body().contains(numbers), requests.getFirst().body());
    }

    @Test
    void anUndecidedLookUpKeepsTheKeyAndTheId() throws IOException {
        try (var unanimo = connect(node(200, "{\"outcome\":\"undecided\",\"transaction\":\"t\"}"))) {
            var unknown = assertThrows(UnknownOutcomeException.class, () -> unanimo.lookUp("a b"));
            assertEquals(List.of(Optional.of("a b"), Optional.of("t")), List.of(unknown.key(), unknown.transaction()));
            assertEquals(new Received("/v1/transactions?key=a%20b", null, null, ""), requests.getLast());
        }
    }
}
