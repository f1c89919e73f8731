package dev.unanimo.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.unanimo.TransactionAbortedException;
import dev.unanimo.Unanimo;
import dev.unanimo.UnanimoException;
import jakarta.servlet.http.HttpServletResponse;
import java.io.EOFException;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletionException;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.bind.annotation.RestControllerAdvice;
import org.springframework.web.util.DisconnectedClientHelper;
import tools.jackson.databind.json.JsonMapper;

/** The replies of a Spring Boot application with default settings. */
class ProblemResolverTest {
    private static final String ABORT = "{\"outcome\":\"aborted\",\"transaction\":\"t\",\"message\":\"private: Broken pipe\",";
    @AutoClose
    private static final Peer PEER = new Peer();
    @AutoClose
    private static final HttpClient CLIENT = HttpClient.newHttpClient();
    @AutoClose
    private static ConfigurableApplicationContext application;

    @RestController
    @EnableAutoConfiguration
    static class Shop {
        @PostMapping("/order")
        void order() {
            PEER.unanimo.transaction().run(_ -> { });
        }

        @PostMapping("/later")
        void later() {
            try {
                order();
            } catch (UnanimoException e) {
                throw new CompletionException(e);
            }
        }

        @PostMapping("/begun")
        void begun(HttpServletResponse response) throws IOException {
            response.setHeader("Access-Control-Allow-Origin", "*");
            response.setContentLength(10);
            response.getWriter().write("private");
            order();
        }

        @PostMapping("/cut")
        void cut() throws IOException {
            Unanimo.readOnly();
            throw new EOFException();
        }
    }

    @RestController
    static class Kiosk {
        @PostMapping("/kiosk")
        void order() {
            PEER.unanimo.transaction().run(_ -> { });
        }
    }

    @RestControllerAdvice(assignableTypes = Kiosk.class)
    static class Advice {
        @ExceptionHandler
        ResponseEntity<String> any(Exception error) {
            return ResponseEntity.status(402).body("own");
        }
    }

    @BeforeAll
    static void start() {
        application = new SpringApplicationBuilder(Shop.class, Kiosk.class, Advice.class)
                .run("--server.address=127.0.0.1", "--server.port=0", "--unanimo.cluster=shop", "--spring.main.banner-mode=off");
    }

    private static HttpResponse<String> post(String path, String... headers) throws Exception {
        String port = application.getEnvironment().getProperty("local.server.port");
        var request = HttpRequest.newBuilder(URI.create("http://127.0.0.1:" + port + path)).header("Accept", "text/html")
                .timeout(Duration.ofMinutes(2)).POST(HttpRequest.BodyPublishers.noBody());
        if (headers.length > 0) {
            request.headers(headers);
        }
        return CLIENT.send(request.build(), HttpResponse.BodyHandlers.ofString());
    }

    @ParameterizedTest
    @CsvSource(delimiter = '|', textBlock = """
            /order | "cause":"refused","refusal":{"soldOut":"lamp"}} | 409 | abort | {"soldOut":"lamp"}
            /order | "cause":"busy","may_pass":true}                 | 503 | abort | ''
            /order | "cause":"failed"}                               | 500 | abort | ''
            /later | "cause":"busy","may_pass":true}                 | 503 | abort | ''
            """)
    void anAbortIsAProblemDetail(String path, String fields, int status, String effect, String refusal) throws Exception {
        PEER.ending.set(ABORT + fields);
        var reply = post(path);
        assertProblem(reply, status, effect);
        assertEquals(refusal, JsonMapper.shared().readTree(reply.body()).path("refusal").toString());
        assertEquals(status == 503, reply.headers().firstValue("Retry-After").isPresent());
    }

    @Test
    void aProblemReplacesABegunBodyAndKeepsOtherHeaders() throws Exception {
        PEER.ending.set(ABORT + "\"cause\":\"refused\",\"refusal\":1}");
        var reply = post("/begun");
        assertProblem(reply, 409, "abort");
        assertEquals(List.of("*"), reply.headers().allValues("Access-Control-Allow-Origin"));
    }

    @Test
    void anUnknownOutcomeIsAProblemDetail() throws Exception {
        PEER.ending.set("{\"detail\":\"private: Connection reset by peer\"}");
        assertProblem(post("/order"), 504, "unknown");
    }

    private static void assertProblem(HttpResponse<String> reply, int status, String effect) {
        assertEquals(List.of(status, Optional.of("application/problem+json")),
                List.of(reply.statusCode(), reply.headers().firstValue("Content-Type")));
        assertEquals(effect, JsonMapper.shared().readTree(reply.body()).path("effect").asString());
        assertFalse(reply.body().contains("private"), reply.body());
    }

    @Test
    void aHandlerOfTheApplicationComesFirst() throws Exception {
        PEER.ending.set(ABORT + "\"cause\":\"failed\"}");
        var reply = post("/kiosk");
        assertEquals(List.of(402, "own"), List.of(reply.statusCode(), reply.body()));
    }

    @Test
    void springDoesNotTakeAnAbortForAClientThatHasGone() {
        PEER.ending.set("{\"outcome\":\"aborted\"}");
        assertFalse(DisconnectedClientHelper.isClientDisconnectedException(
                assertThrows(TransactionAbortedException.class, new Shop()::order)));
    }

    @Test
    void anExceptionThatSpringSwallowsIsAFailureOfTheCall() throws Exception {
        var reply = post("/cut", "unanimo-context", Peer.CONTEXT, "unanimo-call", "3");
        String report = reply.headers().firstValue("unanimo-branch").orElseThrow();
        assertTrue(report.contains(";refused;3;") && report.contains("EOFException"), report);
    }
}
