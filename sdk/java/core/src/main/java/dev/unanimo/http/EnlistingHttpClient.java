package dev.unanimo.http;

import dev.unanimo.UnanimoException;
import dev.unanimo.context.OutgoingCall;
import dev.unanimo.context.Scope;
import dev.unanimo.context.Wire;
import java.io.IOException;
import java.net.Authenticator;
import java.net.CookieHandler;
import java.net.ProxySelector;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.PushPromiseHandler;
import java.net.http.WebSocket;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;

/**
 * Wraps a client, so that its requests are calls of the thread's transaction, whose replies are buffered. Without a
 * transaction they pass unchanged.
 */
public final class EnlistingHttpClient extends HttpClient {
    private final HttpClient client;

    public EnlistingHttpClient(HttpClient client) {
        if (client.followRedirects() != Redirect.NEVER) {
            throw new UnanimoException("a client that follows redirects discards replies: build it with Redirect.NEVER");
        }
        this.client = client;
    }

    @Override
    public <T> HttpResponse<T> send(HttpRequest request, BodyHandler<T> body) throws IOException, InterruptedException {
        var call = Scope.current().map(Scope::beginCall);
        return call.isEmpty() ? client.send(request, body)
                : note(call.get(), client.send(enlist(call.get(), request), BufferingSubscriber.before(body)));
    }

    @Override
    public <T> CompletableFuture<HttpResponse<T>> sendAsync(HttpRequest request, BodyHandler<T> body) {
        return sendAsync(request, body, null);
    }

    @Override
    public <T> CompletableFuture<HttpResponse<T>> sendAsync(
            HttpRequest request, BodyHandler<T> body, PushPromiseHandler<T> push) {
        return Scope.current().map(Scope::beginCall)
                .map(call -> client.sendAsync(enlist(call, request), BufferingSubscriber.before(body), push)
                        .thenApply(response -> note(call, response)))
                .orElseGet(() -> client.sendAsync(request, body, push));
    }

    private static HttpRequest enlist(OutgoingCall call, HttpRequest request) {
        var copy = HttpRequest.newBuilder(request, (name, _) -> !Wire.isRequestHeader(name));
        call.headers().forEach(copy::header);
        return copy.build();
    }

    private static <T> HttpResponse<T> note(OutgoingCall call, HttpResponse<T> response) {
        call.replied(response.statusCode(), response.headers().allValues(Wire.BRANCH));
        return response;
    }

    @Override
    public Optional<CookieHandler> cookieHandler() {
        return client.cookieHandler();
    }

    @Override
    public Optional<Duration> connectTimeout() {
        return client.connectTimeout();
    }

    @Override
    public Redirect followRedirects() {
        return client.followRedirects();
    }

    @Override
    public Optional<ProxySelector> proxy() {
        return client.proxy();
    }

    @Override
    public SSLContext sslContext() {
        return client.sslContext();
    }

    @Override
    public SSLParameters sslParameters() {
        return client.sslParameters();
    }

    @Override
    public Optional<Authenticator> authenticator() {
        return client.authenticator();
    }

    @Override
    public Version version() {
        return client.version();
    }

    @Override
    public Optional<Executor> executor() {
        return client.executor();
    }

    @Override
    public WebSocket.Builder newWebSocketBuilder() {
        return client.newWebSocketBuilder();
    }

    @Override
    public boolean isTerminated() {
        return client.isTerminated();
    }

    @Override
    public void shutdown() {
        client.shutdown();
    }

    @Override
    public void shutdownNow() {
        client.shutdownNow();
    }

    @Override
    public void close() {
        client.close();
    }

    @Override
    public boolean awaitTermination(Duration duration) throws InterruptedException {
        return client.awaitTermination(duration);
    }
}
