package dev.unanimo.conformance.spring;

import dev.unanimo.conformance.Routes;
import dev.unanimo.spring.UnanimoTransaction;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.springframework.http.ResponseEntity;
import org.springframework.stereotype.Component;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;
import tools.jackson.databind.JsonNode;

@RestController
record Controller(Routes routes, Initiator initiator) {
    /** An annotation's timeout is a constant, and this is the one that the kit asks for. */
    private static final long TIMEOUT_MS = 160_000;

    @Component
    static class Initiator {
        @UnanimoTransaction(timeout = TIMEOUT_MS + "ms")
        public JsonNode withoutKey(Callable<JsonNode> body) throws Exception {
            return body.call();
        }

        @UnanimoTransaction(key = "#key", timeout = TIMEOUT_MS + "ms")
        public JsonNode withKey(String key, Callable<JsonNode> body) throws Exception {
            return body.call();
        }
    }

    @GetMapping("/health")
    Map<String, Object> health() {
        return Map.of();
    }

    @GetMapping("/hooks")
    List<String> hooks() {
        return routes.hooks();
    }

    @GetMapping("/rows/{id}")
    Map<String, Integer> row(@PathVariable String id) throws Exception {
        return routes.row(id);
    }

    @PostMapping("/work")
    ResponseEntity<Map<String, Object>> work(@RequestBody JsonNode request) throws Exception {
        return ResponseEntity.status(routes.work(request)).body(Map.of());
    }

    /** Asynchronous, so that the kit also covers a request that the container dispatches twice. */
    @PostMapping("/relay")
    Callable<ResponseEntity<Map<String, Object>>> relay(
            @RequestBody JsonNode request, @RequestHeader Map<String, String> headers) {
        return () -> ResponseEntity.status(routes.relay(request, headers)).body(Map.of());
    }

    /** Uses the annotation wherever it can express the request. */
    @PostMapping("/initiate")
    JsonNode initiate(@RequestBody JsonNode request) {
        if (request.path("timeout_ms").asLong(0) != TIMEOUT_MS || request.hasNonNull("branches")) {
            return routes.initiate(request);
        }
        Callable<JsonNode> body = () -> routes.interact(request);
        return routes.outcome(() ->
                request.hasNonNull("key") ? initiator.withKey(request.get("key").asString(), body) : initiator.withoutKey(body));
    }

    @PostMapping("/submit")
    JsonNode submit(@RequestBody JsonNode request) {
        return routes.submit(request);
    }
}
