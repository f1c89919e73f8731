package dev.unanimo.context;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;
import java.util.List;

/** The names of the headers, and the encoding of their values. */
public final class Wire {
    public static final String CONTEXT = "unanimo-context";
    public static final String CALL = "unanimo-call";
    public static final String PATH = "unanimo-path";
    public static final String BRANCH = "unanimo-branch";

    private static final List<String> REQUEST_HEADERS = List.of(CONTEXT, CALL, PATH);
    private static final HexFormat HEX = HexFormat.of().withUpperCase();

    private Wire() {
    }

    /** Whether a server has to hide this request header from its handler. */
    public static boolean isRequestHeader(String name) {
        return REQUEST_HEADERS.stream().anyMatch(name::equalsIgnoreCase);
    }

    /** Joins the fields, and appends their tag. */
    static String tagged(String header, String... fields) {
        String value = String.join(";", fields);
        try {
            byte[] hash = MessageDigest.getInstance("SHA-256").digest((header + "\n" + value).getBytes(UTF_8));
            return value + ";" + HexFormat.of().formatHex(hash, 0, 8);
        } catch (NoSuchAlgorithmException e) {
            throw new AssertionError("every Java platform has SHA-256", e);
        }
    }

    /** Percent-encodes as many whole characters as fit into {@code limit} bytes of UTF-8. */
    static String encode(String text, int limit) {
        var encoded = new StringBuilder();
        int length = 0;
        for (int character : text.codePoints().toArray()) {
            byte[] bytes = Character.toString(character).getBytes(UTF_8);
            length += bytes.length;
            if (length > limit) {
                break;
            }
            for (byte b : bytes) {
                if (b > ' ' && b < 0x7f && "%,;\"".indexOf(b) < 0) {
                    encoded.append((char) b);
                } else {
                    encoded.append('%').append(HEX.toHexDigits(b));
                }
            }
        }
        return encoded.toString();
    }
}
