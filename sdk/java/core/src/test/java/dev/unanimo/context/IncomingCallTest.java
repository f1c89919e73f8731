package dev.unanimo.context;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.unanimo.UnanimoException;
import dev.unanimo.context.Failure.Cause;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import tools.jackson.databind.json.JsonMapper;

/** The tagged values are the examples of docs/reference/interactive.md. */
class IncomingCallTest {
    private static final String ID = "019aa5e2-3c00-7000-8000-000000000007";
    private static final String CONTEXT = "1;shop;" + ID + ";1763712005000;4870;3030720049b4b79f";

    private static IncomingCall accept(String context, String number, String cluster) {
        var headers = Map.of(Wire.CONTEXT, List.of(context), Wire.CALL, List.of(number), Wire.PATH, List.of("seats"));
        return IncomingCall.accept(headers::get, cluster, JsonMapper.shared()).orElseThrow();
    }

    private static IncomingCall accept(String number) {
        return accept(CONTEXT, number, "shop");
    }

    /** The fields between the transaction and the tag. */
    private static List<String> reports(IncomingCall call, int status) {
        return Arrays.stream(call.finish(status).branch().split(","))
                .map(report -> report.replaceFirst("^.;shop;" + ID + ";(.*);[0-9a-f]{16}$", "$1")).toList();
    }

    private static void assertRefused(String cause, String context, String number, String cluster) {
        String message = assertThrows(BadContextException.class, () -> accept(context, number, cluster)).getMessage();
        assertTrue(message.contains(cause), message);
    }

    @Test
    void writesTheExamples() {
        var call = accept("3.1");
        assertEquals(CONTEXT, call.context().header(4870));
        call.fail(new Failure(Cause.REFUSED, "wallet", "no funds", "\"NoFunds\""));
        assertEquals("3;shop;" + ID + ";wallet;refused;refused;3.1;no%20funds;%22NoFunds%22;b0ecc8f9f41c02b8",
                call.finish(409).branch());
    }

    @Test
    void refusesBadHeaders() {
        assertRefused("damaged", CONTEXT.replace("4870", "4871"), "1", "shop");
        assertRefused("another cluster", CONTEXT, "1", "dev");
        assertRefused("expired", accept("1").context().header(0), "1", "shop");
        assertRefused("number", CONTEXT, "", "shop");
        assertRefused("number", CONTEXT, "1;2", "shop");
    }

    @Test
    void reportsAnsweredAndUnansweredCalls() {
        var call = accept("3");
        var first = call.beginCall();
        first.replied(200, List.of("a", "b"));
        call.beginCall();
        assertEquals("3.1", first.headers().get(Wire.CALL));
        assertEquals("seats", first.headers().get(Wire.PATH));
        assertEquals(List.of("a", "b", ";200;replied;3.1", ";0;replied;3.2"), reports(call, 200));
    }

    @Test
    void nothingJoinsOrCallsAfterTheReply() {
        var call = accept("1");
        call.markReadOnly();
        assertEquals(List.of(";;untouched;1;;"), reports(call, 200));
        assertFalse(call.beginBranch("stock"));
        assertThrows(UnanimoException.class, call::beginCall);
    }

    @Test
    void anOpenBranchIsAFailure() {
        var call = accept("1");
        call.beginBranch("stock");
        assertTrue(reports(call, 200).getFirst().startsWith("stock;failed;refused;1;"));
    }

    @Test
    void theDeepestHandlerMakesNoCall() {
        accept("1" + ".1".repeat(14)).beginCall();
        assertThrows(UnanimoException.class, accept("1" + ".1".repeat(15))::beginCall);
    }

    @Test
    void aRedirectCannotHideATicket() {
        var call = accept("1");
        call.beginBranch("stock");
        call.endBranch("stock", "ticket");
        assertEquals(500, call.finish(303).status());
    }

    @Test
    void cutsTextBetweenCharacters() {
        assertEquals("a%2C%0A%C3%A4", Wire.encode("a,\nää", 6));
    }
}
