package dev.unanimo.spring;

import dev.unanimo.context.Scope;
import dev.unanimo.context.Wire;
import java.io.IOException;
import org.springframework.http.HttpRequest;
import org.springframework.http.client.ClientHttpRequestExecution;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.http.client.ClientHttpResponse;

/**
 * Makes a request a call of the thread's transaction. Spring Boot's {@code RestClient.Builder} has it already. Add it to a
 * client that you build otherwise, and give that a request factory which follows no redirects.
 */
public final class EnlistingInterceptor implements ClientHttpRequestInterceptor {
    public EnlistingInterceptor() {
    }

    @Override
    public ClientHttpResponse intercept(HttpRequest request, byte[] body, ClientHttpRequestExecution execution)
            throws IOException {
        var call = Scope.current().map(Scope::beginCall).orElse(null);
        if (call == null) {
            return execution.execute(request, body);
        }
        request.getHeaders().setAll(call.headers());
        var response = execution.execute(request, body);
        call.replied(response.getStatusCode().value(), response.getHeaders().getOrEmpty(Wire.BRANCH));
        return response;
    }
}
