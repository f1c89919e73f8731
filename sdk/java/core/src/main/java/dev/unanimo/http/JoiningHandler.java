package dev.unanimo.http;

import com.sun.net.httpserver.Headers;
import com.sun.net.httpserver.HttpContext;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpPrincipal;
import dev.unanimo.Unanimo;
import dev.unanimo.context.BadContextException;
import dev.unanimo.context.IncomingCall;
import dev.unanimo.context.Wire;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.List;
import java.util.Optional;

/** Wraps a handler of the JDK's HTTP server, so that it runs in the transaction of its caller. */
public final class JoiningHandler implements HttpHandler {
    private static final System.Logger LOG = System.getLogger(JoiningHandler.class.getName());

    private final Unanimo unanimo;
    private final HttpHandler handler;

    public JoiningHandler(Unanimo unanimo, HttpHandler handler) {
        this.unanimo = unanimo;
        this.handler = handler;
    }

    @Override
    public void handle(HttpExchange exchange) throws IOException {
        Optional<IncomingCall> call;
        try {
            call = unanimo.accept(name -> exchange.getRequestHeaders().getOrDefault(name, List.of()));
        } catch (BadContextException e) {
            reply(exchange, Problem.of(e, unanimo.json()));
            return;
        }
        HttpExchange served = call.isPresent() ? new Exchange(exchange, call.get()) : exchange;
        try {
            if (call.isPresent()) {
                call.get().bind().call(() -> {
                    handler.handle(served);
                    return null;
                });
            } else {
                handler.handle(served);
            }
        } catch (IOException | RuntimeException e) {
            if (served.getResponseCode() != -1) {
                throw e;
            }
            // The server would close the connection, and the caller would not learn the cause.
            call.ifPresent(scope -> scope.fail(e));
            reply(served, Problem.ofRefusal(e, unanimo.json()).orElseGet(() -> {
                LOG.log(System.Logger.Level.ERROR, "handler failed: path=" + exchange.getRequestURI().getRawPath(), e);
                return new Problem(500, unanimo.json().writeValueAsBytes(unanimo.json().createObjectNode().put("status", 500)));
            }));
        }
    }

    private static void reply(HttpExchange exchange, Problem problem) throws IOException {
        try (exchange) {
            exchange.getResponseHeaders().set("Content-Type", Problem.CONTENT_TYPE);
            exchange.sendResponseHeaders(problem.status(), problem.body().length);
            exchange.getResponseBody().write(problem.body());
        }
    }

    /** Hides the request's headers, and closes the scope when the reply begins. */
    private static final class Exchange extends HttpExchange {
        private final HttpExchange exchange;
        private final IncomingCall call;
        private final Headers requestHeaders;

        Exchange(HttpExchange exchange, IncomingCall call) {
            this.exchange = exchange;
            this.call = call;
            requestHeaders = new Headers(exchange.getRequestHeaders());
            requestHeaders.keySet().removeIf(Wire::isRequestHeader);
        }

        @Override
        public Headers getRequestHeaders() {
            return requestHeaders;
        }

        @Override
        public void sendResponseHeaders(int status, long length) throws IOException {
            var reply = call.finish(status);
            exchange.getResponseHeaders().set(Wire.BRANCH, reply.branch());
            exchange.sendResponseHeaders(reply.status(), length);
        }

        @Override
        public Headers getResponseHeaders() {
            return exchange.getResponseHeaders();
        }

        @Override
        public URI getRequestURI() {
            return exchange.getRequestURI();
        }

        @Override
        public String getRequestMethod() {
            return exchange.getRequestMethod();
        }

        @Override
        public HttpContext getHttpContext() {
            return exchange.getHttpContext();
        }

        @Override
        public InputStream getRequestBody() {
            return exchange.getRequestBody();
        }

        @Override
        public OutputStream getResponseBody() {
            return exchange.getResponseBody();
        }

        @Override
        public InetSocketAddress getRemoteAddress() {
            return exchange.getRemoteAddress();
        }

        @Override
        public InetSocketAddress getLocalAddress() {
            return exchange.getLocalAddress();
        }

        @Override
        public int getResponseCode() {
            return exchange.getResponseCode();
        }

        @Override
        public String getProtocol() {
            return exchange.getProtocol();
        }

        @Override
        public HttpPrincipal getPrincipal() {
            return exchange.getPrincipal();
        }

        @Override
        public Object getAttribute(String name) {
            return exchange.getAttribute(name);
        }

        @Override
        public void setAttribute(String name, Object value) {
            exchange.setAttribute(name, value);
        }

        @Override
        public void setStreams(InputStream input, OutputStream output) {
            exchange.setStreams(input, output);
        }

        @Override
        public void close() {
            exchange.close();
        }
    }
}
