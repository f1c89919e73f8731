package dev.unanimo;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.Test;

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

    @Test
    void refusesMalformedAddresses() {
        for (String address : List.of("localhost", "http://localhost:1", "localhost:1/x", "localhost:70000", "a b:1")) {
            assertThrows(UnanimoException.class, () -> settings(address, "true"), address);
        }
    }
}
