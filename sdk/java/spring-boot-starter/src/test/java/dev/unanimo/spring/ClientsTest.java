package dev.unanimo.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.unanimo.TransactionAbortedException;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.springframework.boot.http.client.HttpRedirects;
import org.springframework.boot.restclient.RestTemplateBuilder;
import org.springframework.boot.restclient.autoconfigure.RestClientAutoConfiguration;
import org.springframework.boot.restclient.autoconfigure.RestTemplateAutoConfiguration;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestClientException;
import org.springframework.web.client.RestTemplate;

/** The clients from Spring Boot's builders. */
@SuppressWarnings("removal")
class ClientsTest {
    @AutoClose
    private static final AnnotationConfigApplicationContext BEANS = new AnnotationConfigApplicationContext(
            RestClientAutoConfiguration.class, RestTemplateAutoConfiguration.class, UnanimoAutoConfiguration.class);

    @AutoClose
    private final Peer peer = new Peer();
    private final RestTemplateBuilder templates = BEANS.getBean(RestTemplateBuilder.class);

    @Test
    void aReplyWhoseBodyBreaksOffIsNoReply() {
        var client = BEANS.getBean(RestClient.Builder.class).baseUrl(peer.url("")).build();
        assertThrows(TransactionAbortedException.class, () -> peer.unanimo.transaction().run(_ -> {
            assertThrows(RestClientException.class, () -> client.post().uri("/broken").retrieve().body(String.class));
            assertEquals("receipt", client.post().uri("/whole").retrieve().body(String.class));
        }));
        assertEquals("[{},{\"status\":200,\"branch\":\"report\"}]", peer.commits.getFirst().toString());
    }

    @TestFactory
    Stream<DynamicTest> aTemplateMakesOneCall() {
        return Map.<String, Supplier<RestTemplate>>of(
                "as built", templates::build,
                "with its own factory", () -> templates.requestFactory(SimpleClientHttpRequestFactory::new).build(),
                "with its own customizers", () -> templates.customizers(_ -> { }).build(),
                "with a second interceptor", () -> templates.interceptors(new EnlistingInterceptor()).build()
        ).entrySet().stream().map(entry -> DynamicTest.dynamicTest(entry.getKey(), () -> {
            var template = entry.getValue().get();
            peer.calls.clear();
            peer.unanimo.transaction().run(_ ->
                    assertEquals("receipt", template.postForObject(peer.url("/whole"), "order", String.class)));
            assertEquals(List.of("/whole 1"), peer.calls);
            assertEquals("[{\"status\":200,\"branch\":\"report\"}]", peer.commits.getLast().toString());
        }));
    }

    @Test
    void eachTryOfARetryingInterceptorIsACall() {
        var template = templates.interceptors((request, body, execution) -> {
            execution.execute(request, body).close();
            return execution.execute(request, body);
        }).build();
        peer.unanimo.transaction().run(_ -> template.getForObject(peer.url("/whole"), String.class));
        assertEquals(List.of("/whole 1", "/whole 2"), peer.calls);
    }

    @Test
    void aTemplateFollowsRedirectsOnlyOutsideOfATransaction() {
        var template = templates.build();
        assertThrows(TransactionAbortedException.class,
                () -> peer.unanimo.transaction().run(_ -> template.getForObject(peer.url("/moved"), String.class)));
        template.getForObject(peer.url("/moved"), String.class);
        assertEquals(List.of("/moved 1", "/moved null", "/whole null"), peer.calls);
    }

    @Test
    void aTemplateKeepsItsSettings() {
        templates.redirects(HttpRedirects.DONT_FOLLOW).build().getForObject(peer.url("/moved"), String.class);
        assertEquals(List.of("/moved null"), peer.calls);
    }
}
