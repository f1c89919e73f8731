package dev.unanimo.http;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpServer;
import dev.unanimo.context.Attempt;
import dev.unanimo.context.Context;
import dev.unanimo.context.OutgoingCall.Reply;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.List;
import java.util.concurrent.ExecutionException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import tools.jackson.databind.json.JsonMapper;

class EnlistingHttpClientTest {
    private static final String BODY = "receipt\n".repeat(20_000);
    private static final String CONTEXT = Context.parse(
            "1;shop;019aa5e2-3c00-7000-8000-000000000007;1763712005000;4870;3030720049b4b79f", "shop").header(600_000);

    private final Attempt scope = new Attempt(Context.parse(CONTEXT, "shop"), JsonMapper.shared());
    private final HttpClient client = new EnlistingHttpClient(HttpClient.newHttpClient());
    private HttpServer server;

    @BeforeEach
    void start() throws IOException {
        server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0, "/", exchange -> {
            try (exchange) {
                String path = exchange.getRequestURI().getPath();
                exchange.getResponseHeaders().set("unanimo-branch", "report");
                if (path.equals("/empty")) {
                    exchange.sendResponseHeaders(204, -1);
                    return;
                }
                exchange.sendResponseHeaders(200, BODY.length() + (path.equals("/broken") ? 1 : 0));
                exchange.getResponseBody().write(BODY.getBytes(UTF_8));
                exchange.getResponseBody().flush();
            }
        });
        server.start();
    }

    @AfterEach
    void stop() {
        client.shutdownNow();
        server.stop(0);
    }

    private <T> T post(String path, BodyHandler<T> handler, boolean async) throws Throwable {
        var request = HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + server.getAddress().getPort() + path))
                .POST(HttpRequest.BodyPublishers.noBody()).build();
        try {
            return scope.bind().call(() -> async ? client.sendAsync(request, handler).get() : client.send(request, handler))
                    .body();
        } catch (ExecutionException e) {
            throw e.getCause();
        }
    }

    private static String read(InputStream stream) throws IOException {
        return new String(stream.readAllBytes(), UTF_8);
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aStreamThatBreaksOffIsNoReply(boolean async) throws Throwable {
        assertThrows(IOException.class, () -> read(post("/broken", BodyHandlers.ofInputStream(), async)));
        assertEquals(BODY, read(post("/whole", BodyHandlers.ofInputStream(), async)));
        assertEquals(List.of(new Reply(0, ""), new Reply(200, "report")), scope.finishForCommit().calls());
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void everyHandlerGetsTheWholeBody(boolean async) throws Throwable {
        assertEquals(BODY, post("/whole", BodyHandlers.ofString(), async));
        assertEquals(20_000, post("/whole", BodyHandlers.ofLines(), async).count());
        assertEquals("", read(post("/empty", BodyHandlers.ofInputStream(), async)));
        post("/whole", BodyHandlers.ofInputStream(), async).close();
        assertEquals(List.of(200, 200, 204, 200), scope.finishForCommit().calls().stream().map(Reply::status).toList());
    }
}
