package dev.unanimo;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class SettingsTest {
    private static Settings settings(String coordinators, String allowPlainText) {
        return Settings.from(Map.of("UNANIMO_COORDINATORS", coordinators, "UNANIMO_ALLOW_PLAIN_TEXT", allowPlainText)::get);
    }

    @Test
    void anEmptyVariableIsMissing() {
        assertEquals(new Settings("dev", List.of("127.0.0.1:7101"), Optional.empty(), false), settings("", ""));
    }

    @Test
    void plainTextBeyondLoopbackHasToBeAllowed() {
        assertEquals(3, settings("localhost:1, [::1]:2,127.0.0.2:3", "").coordinators().size());
        assertThrows(UnanimoException.class, () -> settings("127.0.0.1:1,node.invalid:2", ""));
        assertEquals(List.of("node.invalid:2"), settings("node.invalid:2", "true").coordinators());
    }

    @ParameterizedTest
    @ValueSource(strings = {"UNANIMO_CLUSTER", "UNANIMO_COORDINATORS", "UNANIMO_CERTIFICATES", "UNANIMO_ALLOW_PLAIN_TEXT"})
    void noErrorRepeatsAValueThatMayBeASecret(String variable) {
        for (String value : List.of("https://ann:hunter2@127.0.0.1:7101", "-----BEGIN PRIVATE KEY-----\nhunter2")) {
            var trace = new StringWriter();
            assertThrows(UnanimoException.class, () -> new Unanimo(Settings.from(Map.of(variable, value)::get), null).close())
                    .printStackTrace(new PrintWriter(trace));
            assertFalse(trace.toString().contains("hunter2"), trace.toString());
        }
    }

    @Test
    void refusesMalformedAddresses() {
        for (String address : List.of("localhost", "http://localhost:1", "localhost:1/x", "localhost:70000", "a b:1")) {
            assertThrows(UnanimoException.class, () -> settings(address, "true"), address);
        }
    }
}
