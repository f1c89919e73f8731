package dev.unanimo;

import java.io.IOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import javax.net.ssl.SSLHandshakeException;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.json.JsonMapper;

/** The HTTP interface of the nodes. It repeats an unchanged request at the next node until one answers it for good. */
final class Coordinators implements AutoCloseable {
    /**
     * A request below {@code /v1/transactions}.
     *
     * @param key the idempotency key, or null
     * @param transaction the id, or null
     * @param body JSON, or null for a GET
     * @param tryTimeout how long one node may take
     */
    record Request(String path, String key, String transaction, String body, Duration tryTimeout) {
        UnknownOutcomeException unknown(String problem, Throwable cause) {
            return new UnknownOutcomeException(problem, key, transaction, cause);
        }
    }

    private static final System.Logger LOG = System.getLogger(Coordinators.class.getName());
    private static final String IDENTITY = "unanimo-cluster-identity";
    /** A proxy answers 502 and 504 for a node that gave no answer. */
    private static final Set<Integer> TRANSIENT = Set.of(429, 502, 503, 504);
    private static final JsonMapper ANSWERS =
            JsonMapper.builder().enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS).build();

    private final List<String> nodes;
    private final Optional<Certificates> certificates;
    private final AtomicInteger preferred = new AtomicInteger();
    private final AtomicReference<String> identity = new AtomicReference<>();
    private Optional<List<Long>> certificatesVersion;
    private HttpClient client;

    Coordinators(Settings settings) {
        nodes = settings.coordinators();
        certificates = settings.certificates().map(Certificates::new);
        certificatesVersion = certificates.map(Certificates::version);
        client = newClient();
    }

    /**
     * Returns the body of a 200.
     *
     * @throws UnknownOutcomeException if the time runs out, or an error leaves open what has happened
     * @throws UnanimoException if the request has had no effect
     */
    JsonNode send(Request request, Duration timeout) {
        long deadline = System.nanoTime() + timeout.toNanos();
        boolean mayHaveEffect = false;
        int failedHandshakes = 0;
        for (int tries = 1;; tries++) {
            int node = preferred.get();
            long pause = tries % nodes.size() == 0 ? backoffMillis(tries / nodes.size()) : 0;
            String problem;
            try {
                var response = exchange(nodes.get(node), request, deadline);
                JsonNode body = parse(response.body());
                if (response.statusCode() == 200 && body.has("outcome")) {
                    response.headers().firstValue(IDENTITY).ifPresent(value -> identity.compareAndSet(null, value));
                    return body;
                }
                problem = nodes.get(node) + " has answered " + response.statusCode() + " " + body.path("reason").asString()
                        + ": " + body.path("detail").asString();
                mayHaveEffect |= !body.path("effect").asString().equals("none");
                if (!TRANSIENT.contains(response.statusCode())) {
                    throw mayHaveEffect ? request.unknown(problem, null) : new UnanimoException(problem);
                }
                pause = body.path("retry_after_ms").asLong(backoffMillis(tries));
            } catch (IOException e) {
                problem = nodes.get(node) + " gave no answer (" + e + ")";
                mayHaveEffect |= !(e instanceof ConnectException || e instanceof HttpConnectTimeoutException
                        || e instanceof SSLHandshakeException);
                if (e instanceof SSLHandshakeException && ++failedHandshakes > nodes.size() && !mayHaveEffect) {
                    throw new UnanimoException(problem + ": check that UNANIMO_CERTIFICATES is of this cluster, and that "
                            + "the node's certificate names this host", e);
                }
            }
            preferred.compareAndSet(node, (node + 1) % nodes.size());
            if (!pause(pause, deadline)) {
                throw request.unknown(problem, null);
            }
        }
    }

    static long backoffMillis(int round) {
        long limit = 10L << Math.min(round, 6);
        return ThreadLocalRandom.current().nextLong(limit / 2, limit);
    }

    /** Sleeps, unless that would reach the deadline or the thread is interrupted. Returns whether to try again. */
    static boolean pause(long millis, long deadline) {
        if (TimeUnit.NANOSECONDS.toMillis(deadline - System.nanoTime()) <= millis) {
            return false;
        }
        try {
            Thread.sleep(millis);
            return true;
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
            return false;
        }
    }

    private HttpResponse<byte[]> exchange(String node, Request request, long deadline) throws IOException {
        String scheme = certificates.isPresent() ? "https://" : "http://";
        var http = HttpRequest.newBuilder(URI.create(scheme + node + "/v1/transactions" + request.path()));
        if (request.body() != null) {
            http.header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofString(request.body()));
            if (request.key() != null) {
                http.header("Idempotency-Key", '"' + request.key().replace("\\", "\\\\").replace("\"", "\\\"") + '"');
            }
        }
        if (identity.get() != null) {
            http.header(IDENTITY, identity.get());
        }
        // The timeout of an HttpRequest does not cover the body of the response.
        var response = client().sendAsync(http.build(), HttpResponse.BodyHandlers.ofByteArray());
        try {
            return response.get(Math.min(request.tryTimeout().toNanos(), deadline - System.nanoTime()), TimeUnit.NANOSECONDS);
        } catch (ExecutionException e) {
            throw e.getCause() instanceof IOException cause ? cause : new IOException(e.getCause());
        } catch (TimeoutException e) {
            throw new IOException("timed out", e);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw request.unknown("the thread was interrupted", e);
        } finally {
            response.cancel(true);
        }
    }

    private static JsonNode parse(byte[] body) {
        try {
            return ANSWERS.readTree(body);
        } catch (JacksonException _) {
            return ANSWERS.createObjectNode().put("detail", "the body is not JSON; check UNANIMO_COORDINATORS");
        }
    }

    /** Picks up renewed certificates. The previous client finishes its requests, and is then collected. */
    private synchronized HttpClient client() {
        var version = certificates.map(Certificates::version);
        if (!version.equals(certificatesVersion)) {
            certificatesVersion = version;
            try {
                client = newClient();
            } catch (UnanimoException e) {
                LOG.log(System.Logger.Level.WARNING, "keeping the previous certificates", e);
            }
        }
        return client;
    }

    private HttpClient newClient() {
        var builder = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).connectTimeout(Duration.ofSeconds(2));
        certificates.map(Certificates::load).ifPresent(builder::sslContext);
        return builder.build();
    }

    @Override
    public synchronized void close() {
        client.shutdown();
    }
}
