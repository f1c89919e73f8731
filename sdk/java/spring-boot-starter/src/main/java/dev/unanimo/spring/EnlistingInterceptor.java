package dev.unanimo.spring;

import dev.unanimo.context.Scope;
import dev.unanimo.context.Wire;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import org.springframework.http.HttpHeaders;
import org.springframework.http.HttpRequest;
import org.springframework.http.HttpStatusCode;
import org.springframework.http.client.ClientHttpRequestExecution;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.http.client.ClientHttpResponse;

/**
 * Makes a request a call of the thread's transaction, and buffers its reply. Spring Boot's {@code RestClient.Builder} and
 * {@code RestTemplateBuilder} have it already. Add it to a client that you build otherwise, and give that a request factory
 * which follows no redirects.
 */
public final class EnlistingInterceptor implements ClientHttpRequestInterceptor {
    /** Marks a request on its way, so that a second interceptor does not number it again. */
    private static final String ENLISTED = EnlistingInterceptor.class.getName();

    private record BufferedResponse(HttpStatusCode getStatusCode, String getStatusText, HttpHeaders getHeaders, byte[] body)
            implements ClientHttpResponse {
        @Override
        public InputStream getBody() {
            return new ByteArrayInputStream(body);
        }

        @Override
        public void close() {
        }
    }

    public EnlistingInterceptor() {
    }

    @Override
    public ClientHttpResponse intercept(HttpRequest request, byte[] body, ClientHttpRequestExecution execution)
            throws IOException {
        var call = Scope.current().filter(_ -> !request.getAttributes().containsKey(ENLISTED))
                .map(Scope::beginCall).orElse(null);
        if (call == null) {
            return execution.execute(request, body);
        }
        request.getHeaders().setAll(call.headers());
        request.getAttributes().put(ENLISTED, true);
        try (var response = execution.execute(request, body)) {
            var whole = new BufferedResponse(response.getStatusCode(), response.getStatusText(), response.getHeaders(),
                    response.getBody().readAllBytes());
            call.replied(whole.getStatusCode().value(), whole.getHeaders().getOrEmpty(Wire.BRANCH));
            return whole;
        } finally {
            request.getAttributes().remove(ENLISTED);
        }
    }
}
