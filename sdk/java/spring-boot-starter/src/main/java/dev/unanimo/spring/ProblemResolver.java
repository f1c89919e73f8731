package dev.unanimo.spring;

import dev.unanimo.Unanimo;
import dev.unanimo.context.IncomingCall;
import dev.unanimo.context.Scope;
import dev.unanimo.http.Problem;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.web.servlet.HandlerExceptionResolver;
import org.springframework.web.servlet.ModelAndView;
import org.springframework.web.servlet.mvc.support.DefaultHandlerExceptionResolver;

/**
 * Answers the SDK's exceptions with a problem detail, unless a handler of the application has answered them.
 *
 * <p>It comes just before Spring's default resolver. That one takes an exception for a client that has gone if a cause is an
 * {@code EOFException} or says "connection reset by peer", as that of a lost node does. It then logs nothing, and before
 * Spring 7.1 leaves the status at 200.
 */
final class ProblemResolver implements HandlerExceptionResolver {
    private static final Log LOG = LogFactory.getLog(ProblemResolver.class);

    private final Unanimo unanimo;

    ProblemResolver(Unanimo unanimo) {
        this.unanimo = unanimo;
    }

    /** Inserts this resolver into Spring's list. As a bean it could only come before or after all of them. */
    void insertInto(List<HandlerExceptionResolver> resolvers) {
        long earlier = resolvers.stream().takeWhile(resolver -> !(resolver instanceof DefaultHandlerExceptionResolver)).count();
        resolvers.add((int) earlier, this);
    }

    @Override
    public ModelAndView resolveException(
            HttpServletRequest request, HttpServletResponse response, Object handler, Exception thrown) {
        // The filter does not see an exception that is resolved, and a ticket with the status 200 would commit.
        if (Scope.current().orElse(null) instanceof IncomingCall call) {
            call.fail(thrown);
        }
        var problem = Problem.ofError(thrown, unanimo.json()).orElse(null);
        if (problem == null || response.isCommitted()) {
            return null;
        }
        String event = "request failed: status=" + problem.status() + " path=" + request.getRequestURI();
        switch (problem.status()) {
            case 409, 422 -> LOG.info(event + " error=" + thrown);
            case 503 -> LOG.warn(event + " error=" + thrown);
            default -> LOG.error(event, thrown);
        }
        discardBody(response);
        if (problem.status() == 503) {
            response.setHeader("Retry-After", "1");
        }
        try {
            JoiningFilter.write(response, problem);
        } catch (IOException e) {
            LOG.debug("the client has gone", e);
        }
        return new ModelAndView();
    }

    /** Only a reset frees a response whose writer the handler has taken. It also removes the headers of filters, such as CORS. */
    private static void discardBody(HttpServletResponse response) {
        var kept = new LinkedHashMap<String, List<String>>();
        for (String name : response.getHeaderNames()) {
            kept.put(name.toLowerCase(Locale.ROOT), List.copyOf(response.getHeaders(name)));
        }
        List.of("content-type", "content-length", "content-encoding").forEach(kept::remove);
        response.reset();
        kept.forEach((name, values) -> {
            // Some containers restore their own headers in a reset.
            if (!response.containsHeader(name)) {
                values.forEach(value -> response.addHeader(name, value));
            }
        });
    }
}
