package chancery;

import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.security.cert.X509Certificate;
import java.util.Collections;

/** Lets a request through only if a {@link Verifier} accepts it. Handlers find the caller with {@link Caller#of}. */
public final class ChanceryFilter implements Filter {
    private final Verifier verifier;

    /**
     * Creates a filter that requires a token for {@code audience} with all of {@code scopes}. The audience is
     * the service's URL. A further filter may require further scopes: the request still counts once.
     */
    public ChanceryFilter(Cluster cluster, String audience, String... scopes) {
        this(new Verifier(cluster, audience, scopes));
    }

    private ChanceryFilter(Verifier verifier) {
        this.verifier = verifier;
    }

    /** See {@link Verifier#withPublicUrl}. */
    public ChanceryFilter withPublicUrl(String url) {
        return new ChanceryFilter(verifier.withPublicUrl(url));
    }

    /** See {@link Verifier#withToolChecksInHandlers}. */
    public ChanceryFilter withToolChecksInHandlers() {
        return new ChanceryFilter(verifier.withToolChecksInHandlers());
    }

    @Override
    public void doFilter(ServletRequest servletRequest, ServletResponse servletResponse, FilterChain chain) throws IOException, ServletException {
        var request = (HttpServletRequest) servletRequest;
        var response = (HttpServletResponse) servletResponse;
        Verdict verdict;
        // A nested filter, and an error or async dispatch, see a request again. It must not count twice.
        if (request.getAttribute(Caller.ATTRIBUTE) instanceof Caller caller && verifier.audience.equals(caller.claims().get("aud"))) {
            verdict = verifier.verifyAgain(caller);
        } else if (isPreflight(request)) {
            // A preflight has no token, so no handler may see it. An earlier filter sets the CORS headers.
            response.setStatus(204);
            return;
        } else {
            verdict = verifier.verify(callOf(request));
        }
        switch (verdict) {
            case Refusal refusal -> refuse(response, refusal);
            case Caller caller -> serve(caller, request, response, chain);
        }
    }

    private static void serve(Caller caller, HttpServletRequest request, HttpServletResponse response, FilterChain chain) throws IOException, ServletException {
        request.setAttribute(Caller.ATTRIBUTE, caller);
        try {
            chain.doFilter(new CheckedRequest(request, caller), response);
        } catch (ServletException | RuntimeException error) {
            if (!(Refusal.of(error).orElse(null) instanceof Refusal refusal) || response.isCommitted()) {
                throw error;
            }
            response.reset();
            caller.call.challenge(refusal.error().equals("stopped") ? "invalid_token" : "insufficient_scope", "").forEach(response::setHeader);
            refuse(response, refusal);
        }
    }

    private static boolean isPreflight(HttpServletRequest request) {
        return request.getMethod().equals("OPTIONS") && request.getHeader("Origin") != null
                && request.getHeader("Access-Control-Request-Method") != null && request.getHeader("Authorization") == null;
    }

    private static IncomingCall callOf(HttpServletRequest request) {
        var call = IncomingCall.of(request.getMethod(), request.getRequestURI(), name -> Collections.list(request.getHeaders(name)));
        return request.getAttribute("jakarta.servlet.request.X509Certificate") instanceof X509Certificate[] chain && chain.length > 0
                ? call.withCertificate(chain[0]) : call;
    }

    private static void refuse(HttpServletResponse response, Refusal refusal) throws IOException {
        response.setStatus(refusal.status());
        refusal.headers().forEach(response::setHeader);
        response.setCharacterEncoding("UTF-8");
        response.getWriter().write(refusal.body());
    }
}
