package dev.unanimo.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.unanimo.TransactionAbortedException;
import dev.unanimo.UnanimoException;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.Flow;
import java.util.stream.Stream;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.function.Executable;
import org.springframework.aop.framework.ProxyFactory;

class TransactionAdviceTest {
    record Order(String id) {
    }

    static class Shop {
        @UnanimoTransaction
        public void run(Executable body) throws Throwable {
            body.execute();
        }

        @UnanimoTransaction
        public Object returning(Object result) {
            return result;
        }

        @UnanimoTransaction(key = "'order-' + #order.id")
        public void byProperty(Order order) {
        }

        @UnanimoTransaction(key = "#order.id() + 'order'")
        public void byMethod(Order order) {
        }

        @UnanimoTransaction(key = "'order-%s'.formatted(#order['id'])")
        public void byFormat(Map<String, String> order) {
        }

        @UnanimoTransaction(key = "'order-' + #value")
        public void byValue(Object value) {
        }

        @UnanimoTransaction(key = "#id")
        public void byId(String id) {
        }

        @UnanimoTransaction(key = "'order-' + #orderId")
        public void misspelt(String id) {
        }

        @UnanimoTransaction(key = "#id + '-' + (#coupon ?: 'none')")
        public void withDefault(String id, String coupon) {
        }
    }

    @AutoClose
    private final Peer peer = new Peer();
    private final Shop shop = advised();

    private Shop advised() {
        var proxies = new ProxyFactory(new Shop());
        proxies.addAdvice(new TransactionAdvice(() -> peer.unanimo));
        return (Shop) proxies.getProxy();
    }

    @TestFactory
    Stream<DynamicTest> aKeyWithANullPartIsRefused() {
        return Map.<String, Executable>of(
                "a property", () -> shop.byProperty(new Order(null)),
                "a method", () -> shop.byMethod(new Order(null)),
                "an argument of a method", () -> shop.byFormat(Map.of()),
                "a parameter", () -> shop.byValue(null),
                "an empty Optional", () -> shop.byValue(Optional.empty()),
                "a record's text", () -> shop.byValue(new Order(null)),
                "the whole key", () -> shop.byId(null),
                "an unknown name", () -> shop.misspelt("7")
        ).entrySet().stream().map(entry -> DynamicTest.dynamicTest(entry.getKey(), () -> {
            var refused = assertThrows(UnanimoException.class, entry.getValue());
            assertTrue(refused.getMessage().contains("null"), refused.getMessage());
            assertEquals(List.of(), peer.keys);
        }));
    }

    @Test
    void aKeyMayHaveTheTextNullAndADefault() {
        shop.byProperty(new Order("7"));
        shop.byProperty(new Order("null"));
        shop.withDefault("annulled", null);
        assertEquals(List.of("order-7", "order-null", "annulled-none"), peer.keys);
    }

    @Test
    void aResultWhoseWorkWouldStartAfterTheCommitIsRefused() {
        for (var lazy : List.of((Callable<?>) () -> 7, (Flow.Publisher<?>) _ -> { }, Stream.of(7))) {
            var refused = assertThrows(UnanimoException.class, () -> shop.returning(lazy));
            assertTrue(refused.getMessage().contains("after the commit"), refused.getMessage());
        }
        assertEquals(List.of(), peer.commits);
    }

    @Test
    void aNestedMethodIsPartOfTheTransaction() throws Throwable {
        shop.run(() -> shop.run(() -> { }));
        assertEquals(List.of("none"), peer.keys);
    }

    @Test
    void anExceptionOfANestedMethodAbortsAlthoughItIsCaught() {
        Executable failing = () -> shop.run(() -> {
            throw new IOException("private");
        });
        assertThrows(TransactionAbortedException.class, () -> shop.run(() -> assertThrows(IOException.class, failing)));
        String report = peer.commits.getFirst().path(0).path("branch").asString();
        assertTrue(report.contains("java.io.IOException"), report);
        assertFalse(report.contains("private"), report);

        assertThrows(IOException.class, () -> shop.run(failing));
    }

    @Test
    void aNestedMethodWithAKeyIsRefused() {
        assertThrows(TransactionAbortedException.class, () -> shop.run(() -> {
            var refused = assertThrows(UnanimoException.class, () -> shop.byId("7"));
            assertTrue(refused.getMessage().contains("Shop.byId has a key"), refused.getMessage());
        }));
    }
}
