package dev.unanimo;

import java.net.InetAddress;
import java.net.URI;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.function.UnaryOperator;

/**
 * How to reach a cluster. No error repeats a malformed value, which may be a secret in the wrong place.
 *
 * @param coordinators {@code host:port} of each node
 * @param certificates a folder with {@code ca.crt}, {@code tls.crt} and {@code tls.key}
 * @param allowPlainText whether to reach other machines without a certificate
 */
public record Settings(String cluster, List<String> coordinators, Optional<Path> certificates, boolean allowPlainText) {
    public Settings {
        if (!cluster.matches("[\\w.-]+")) {
            throw new UnanimoException("the cluster's name is malformed: use letters, digits and ._- in UNANIMO_CLUSTER");
        }
        coordinators = List.copyOf(coordinators);
        if (coordinators.isEmpty()) {
            throw new UnanimoException("there is no coordinator: set UNANIMO_COORDINATORS to host:port");
        }
        for (String address : coordinators) {
            if (!isLoopback(host(address)) && certificates.isEmpty() && !allowPlainText) {
                throw new UnanimoException(address + " would be reached in plain text: set UNANIMO_CERTIFICATES to the "
                        + "folder of a client's certificate, or UNANIMO_ALLOW_PLAIN_TEXT to true");
            }
        }
    }

    public static Settings fromEnvironment() {
        return from(System::getenv);
    }

    /** Reads {@code UNANIMO_CLUSTER} and the other variables from a function that returns null for a missing one. */
    public static Settings from(UnaryOperator<String> variables) {
        String allow = read(variables, "UNANIMO_ALLOW_PLAIN_TEXT").orElse("false");
        if (!List.of("true", "false").contains(allow)) {
            throw new UnanimoException("UNANIMO_ALLOW_PLAIN_TEXT is malformed: set it to true or false");
        }
        String coordinators = read(variables, "UNANIMO_COORDINATORS").orElse("127.0.0.1:7101");
        return new Settings(
                read(variables, "UNANIMO_CLUSTER").orElse("dev"),
                Arrays.stream(coordinators.split(",")).map(String::strip).toList(),
                read(variables, "UNANIMO_CERTIFICATES").map(Path::of),
                Boolean.parseBoolean(allow));
    }

    private static Optional<String> read(UnaryOperator<String> variables, String name) {
        return Optional.ofNullable(variables.apply(name)).filter(value -> !value.isEmpty());
    }

    private static String host(String address) {
        String problem = "a coordinator's address is malformed: write it as host:port in UNANIMO_COORDINATORS";
        URI uri;
        try {
            uri = URI.create("//" + address);
        } catch (IllegalArgumentException _) {
            throw new UnanimoException(problem);
        }
        if (!address.equals(uri.getHost() + ":" + uri.getPort()) || uri.getPort() > 0xffff) {
            throw new UnanimoException(problem);
        }
        return uri.getHost();
    }

    private static boolean isLoopback(String host) {
        try {
            return InetAddress.ofLiteral(host).isLoopbackAddress();
        } catch (IllegalArgumentException _) {
            return host.equalsIgnoreCase("localhost");
        }
    }
}
