package dev.unanimo.spring;

import dev.unanimo.Unanimo;
import dev.unanimo.context.BadContextException;
import dev.unanimo.context.IncomingCall;
import dev.unanimo.context.Wire;
import dev.unanimo.http.Problem;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.Collections;
import java.util.Enumeration;
import org.springframework.web.filter.OncePerRequestFilter;
import org.springframework.web.util.ContentCachingResponseWrapper;
import org.springframework.web.util.WebUtils;

/** Runs a request in its caller's transaction. The body is buffered, because the reports go into a header. */
final class JoiningFilter extends OncePerRequestFilter {
    private final Unanimo unanimo;

    JoiningFilter(Unanimo unanimo) {
        this.unanimo = unanimo;
    }

    @Override
    protected boolean shouldNotFilterAsyncDispatch() {
        return false;
    }

    @Override
    protected void doFilterInternal(HttpServletRequest request, HttpServletResponse response, FilterChain chain)
            throws ServletException, IOException {
        var resumed = WebUtils.getNativeResponse(response, Reply.class);
        if (resumed != null) {
            serve(request, response, resumed, chain);
            return;
        }
        IncomingCall call;
        try {
            call = unanimo.accept(name -> Collections.list(request.getHeaders(name))).orElse(null);
        } catch (BadContextException e) {
            write(response, Problem.of(e, unanimo.json()));
            return;
        }
        if (call != null) {
            var reply = new Reply(response, call);
            serve(new Request(request), reply, reply, chain);
            return;
        }
        try {
            chain.doFilter(request, response);
        } catch (ServletException | RuntimeException e) {
            if (!answerRefusal(response, e)) {
                throw e;
            }
        }
    }

    private void serve(HttpServletRequest request, HttpServletResponse response, Reply reply, FilterChain chain)
            throws ServletException, IOException {
        try {
            reply.call.bind().call(() -> {
                chain.doFilter(request, response);
                return null;
            });
        } catch (Throwable thrown) {
            reply.call.fail(thrown);
            if (!answerRefusal(reply, thrown)) {
                reply.report(500);
                switch (thrown) {
                    case ServletException e -> throw e;
                    case IOException e -> throw e;
                    case RuntimeException e -> throw e;
                    default -> throw new ServletException(thrown);
                }
            }
        }
        if (!isAsyncStarted(request)) {
            reply.setStatus(reply.report(reply.getStatus()));
            reply.copyBodyToResponse();
        }
    }

    private boolean answerRefusal(HttpServletResponse response, Throwable thrown) throws IOException {
        var problem = Problem.ofRefusal(thrown, unanimo.json()).filter(_ -> !response.isCommitted());
        if (problem.isPresent()) {
            response.reset();
            write(response, problem.get());
        }
        return problem.isPresent();
    }

    static void write(HttpServletResponse response, Problem problem) throws IOException {
        response.setStatus(problem.status());
        response.setContentType(Problem.CONTENT_TYPE);
        response.getOutputStream().write(problem.body());
    }

    /** Hides the transaction's headers, so that a client which copies them is outside of the transaction. */
    private static final class Request extends HttpServletRequestWrapper {
        Request(HttpServletRequest request) {
            super(request);
        }

        @Override
        public String getHeader(String name) {
            return Wire.isRequestHeader(name) ? null : super.getHeader(name);
        }

        @Override
        public Enumeration<String> getHeaders(String name) {
            return Wire.isRequestHeader(name) ? Collections.emptyEnumeration() : super.getHeaders(name);
        }

        @Override
        public Enumeration<String> getHeaderNames() {
            var names = Collections.list(super.getHeaderNames());
            names.removeIf(Wire::isRequestHeader);
            return Collections.enumeration(names);
        }
    }

    /** Reports before any method that commits the response. */
    private static final class Reply extends ContentCachingResponseWrapper {
        private final IncomingCall call;

        Reply(HttpServletResponse response, IncomingCall call) {
            super(response);
            this.call = call;
        }

        int report(int status) {
            var reply = call.finish(status);
            setHeader(Wire.BRANCH, reply.branch());
            return reply.status();
        }

        @Override
        public void sendError(int status) throws IOException {
            super.sendError(report(status));
        }

        @Override
        public void sendError(int status, String message) throws IOException {
            super.sendError(report(status), message);
        }

        @Override
        public void sendRedirect(String location) throws IOException {
            sendRedirect(location, SC_FOUND, true);
        }

        @Override
        public void sendRedirect(String location, int status, boolean clearBuffer) throws IOException {
            super.sendRedirect(location, report(status), clearBuffer);
        }
    }
}
