package dev.unanimo.spring;

import dev.unanimo.context.Scope;
import java.io.IOException;
import java.net.URI;
import java.util.List;
import java.util.Objects;
import java.util.function.Supplier;
import org.springframework.boot.http.client.ClientHttpRequestFactoryBuilder;
import org.springframework.boot.http.client.HttpClientSettings;
import org.springframework.boot.http.client.HttpRedirects;
import org.springframework.http.HttpMethod;
import org.springframework.http.client.ClientHttpRequest;
import org.springframework.http.client.ClientHttpRequestFactory;
import org.springframework.http.client.InterceptingClientHttpRequestFactory;
import org.springframework.util.function.SingletonSupplier;

/** Within a transaction it follows no redirect, and enlists a request even if the client's interceptors were replaced. */
final class EnlistingRequestFactory implements ClientHttpRequestFactory {
    private final ClientHttpRequestFactory outside;
    private final Supplier<ClientHttpRequestFactory> inside;

    EnlistingRequestFactory(ClientHttpRequestFactoryBuilder<?> builder, HttpClientSettings settings) {
        var configured = Objects.requireNonNullElseGet(settings, HttpClientSettings::defaults);
        outside = builder.build(configured);
        inside = SingletonSupplier.of(() -> new InterceptingClientHttpRequestFactory(
                builder.build(configured.withRedirects(HttpRedirects.DONT_FOLLOW)), List.of(new EnlistingInterceptor())));
    }

    @Override
    public ClientHttpRequest createRequest(URI uri, HttpMethod method) throws IOException {
        return (Scope.current().isPresent() ? inside.get() : outside).createRequest(uri, method);
    }
}
