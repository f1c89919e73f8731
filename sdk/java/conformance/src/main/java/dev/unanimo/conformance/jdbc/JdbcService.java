package dev.unanimo.conformance.jdbc;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariDataSource;
import dev.unanimo.Unanimo;
import dev.unanimo.conformance.Database;
import dev.unanimo.conformance.Routes;
import dev.unanimo.http.EnlistingHttpClient;
import dev.unanimo.http.JoiningHandler;
import dev.unanimo.jdbc.JoiningDataSource;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.http.HttpClient;
import java.net.http.HttpResponse;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Executors;

/** The test service with plain JDBC, and the JDK's HTTP server and client. */
record JdbcService(Unanimo unanimo, Routes routes) {
    private record Reply(int status, Object body) {
    }

    static void main() throws Exception {
        var database = Database.fromEnvironment();
        var pool = new HikariDataSource();
        pool.setJdbcUrl(database.url());
        pool.setUsername(database.user());
        pool.setPassword(database.password());
        pool.getConnection().close();

        var unanimo = new Unanimo();
        var store = new JdbcStore(new JoiningDataSource(pool, System.getenv("CONFORM_PARTICIPANT")));
        var http = new EnlistingHttpClient(HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build());
        Routes.Client client = (url, body) -> http.send(Routes.post(url, body).build(), HttpResponse.BodyHandlers.discarding());
        var threads = Executors.newCachedThreadPool();
        var service = new JdbcService(unanimo, new Routes(unanimo, store, client, Unanimo.propagating(threads)));

        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(System.getenv("CONFORM_PORT"))), 0);
        server.createContext("/", new JoiningHandler(unanimo, service::handle));
        server.setExecutor(threads);
        server.start();
    }

    private void handle(HttpExchange exchange) throws IOException {
        Reply reply;
        try {
            reply = JdbcStore.request(() -> route(exchange));
        } catch (Exception e) {
            throw new IOException(e);
        }
        byte[] body = unanimo.json().writeValueAsBytes(reply.body());
        try (exchange) {
            exchange.getResponseHeaders().set("Content-Type", "application/json");
            exchange.sendResponseHeaders(reply.status(), body.length);
            exchange.getResponseBody().write(body);
        }
    }

    private Reply route(HttpExchange exchange) throws Exception {
        var request = unanimo.json().readTree(exchange.getRequestBody().readAllBytes());
        var headers = new HashMap<String, String>();
        exchange.getRequestHeaders().forEach((name, values) -> headers.put(name, values.getFirst()));
        return switch (exchange.getRequestURI().getPath()) {
            case "/health" -> new Reply(200, Map.of());
            case "/hooks" -> new Reply(200, routes.hooks());
            case "/work" -> new Reply(routes.work(request), Map.of());
            case "/relay" -> new Reply(routes.relay(request, headers), Map.of());
            case "/initiate" -> new Reply(200, routes.initiate(request));
            case "/submit" -> new Reply(200, routes.submit(request));
            case String path when path.startsWith("/rows/") -> new Reply(200, routes.row(path.substring("/rows/".length())));
            default -> new Reply(404, Map.of());
        };
    }
}
