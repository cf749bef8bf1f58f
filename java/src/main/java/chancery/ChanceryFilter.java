package chancery;

import chancery.ChanceryException.Kind;
import com.nimbusds.jose.util.JSONObjectUtils;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.security.cert.CertificateEncodingException;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Lets a request through only if a node accepts its token. Handlers find the caller with {@link Caller#of}.
 * Tokens with tool limits, and those that are bound to one request, are refused.
 */
public final class ChanceryFilter implements Filter {
    private static final System.Logger LOG = System.getLogger("chancery");
    /**
     * The maximum length of a header or path. Any token or proof fits, and the verification request stays
     * small enough for a node to accept.
     */
    private static final int MAX_LENGTH = 8192;
    private static final AcceptedProofs PROOFS = new AcceptedProofs(1 << 20, System.nanoTime());

    private final Cluster cluster;
    private final String audience;
    private final String scope;
    private final PublicUrl publicUrl;

    /**
     * Creates a filter that requires a token for {@code audience} with all of {@code scopes}. The audience is
     * the service's URL. A further filter may require further scopes: the request still counts once.
     */
    public ChanceryFilter(Cluster cluster, String audience, String... scopes) {
        this(cluster, audience, String.join(" ", scopes), PublicUrl.of(audience));
    }

    private ChanceryFilter(Cluster cluster, String audience, String scope, PublicUrl publicUrl) {
        this.cluster = cluster;
        this.audience = audience;
        this.scope = scope;
        this.publicUrl = publicUrl;
    }

    /**
     * Returns a filter for a service that clients call at {@code url}, if that is not its audience. A DPoP proof
     * must name the origin of one of the two. The URL's path is the prefix that a proxy may strip.
     */
    public ChanceryFilter withPublicUrl(String url) {
        if (!PublicUrl.of(url).isHttp()) {
            throw new IllegalArgumentException("the public URL must be like https://api.example/bank");
        }
        return new ChanceryFilter(cluster, audience, scope, PublicUrl.of(url));
    }

    @Override
    public void doFilter(ServletRequest servletRequest, ServletResponse servletResponse, FilterChain chain) throws IOException, ServletException {
        var request = (HttpServletRequest) servletRequest;
        var response = (HttpServletResponse) servletResponse;
        // A nested filter, and an error or async dispatch, see a request again. It must not count twice.
        if (request.getAttribute(Caller.ATTRIBUTE) instanceof Caller caller && audience.equals(caller.claims().get("aud"))) {
            if (!Arrays.stream(scope.split(" ")).allMatch(it -> it.isEmpty() || caller.scopes().contains(it))) {
                recordRefusal(request, Reasons.INSUFFICIENT_SCOPE);
                challenge(request, response, "error=\"insufficient_scope\", scope=\"" + scope + "\"");
                refuse(response, 403, "insufficient_scope", "the token lacks a required scope");
                return;
            }
        } else if (isPreflight(request)) {
            // A preflight has no token, so no handler may see it. An earlier filter sets the CORS headers.
            response.setStatus(204);
            return;
        } else if (!admit(request, response)) {
            return;
        }
        try {
            chain.doFilter(request, response);
        } catch (ServletException | RuntimeException error) {
            if (!isStop(error) || response.isCommitted()) {
                throw error;
            }
            // The handler was interrupted because its token is no longer valid. Respond with 403, because a
            // 401 would make the client repeat a request that may have had an effect.
            response.reset();
            challenge(request, response, "error=\"invalid_token\"");
            refuse(response, 403, "stopped", "the request was stopped; it may have had an effect");
        }
    }

    private static boolean isPreflight(HttpServletRequest request) {
        return request.getMethod().equals("OPTIONS") && request.getHeader("Origin") != null
                && request.getHeader("Access-Control-Request-Method") != null && request.getHeader("Authorization") == null;
    }

    private static boolean isStop(Throwable error) {
        return error != null && (error instanceof ChanceryException it && it.kind() == Kind.STOPPED || isStop(error.getCause()));
    }

    private boolean admit(HttpServletRequest request, HttpServletResponse response) throws IOException, ServletException {
        var question = question(request);
        Long proof = question.get("dpop") instanceof String text ? (Long) AcceptedProofs.idOf(text) : null;
        // Refuse a known replay first, or a node would record it as accepted.
        if (proof != null && !isNew(PROOFS.check(proof, System.nanoTime()), request, response)) {
            return false;
        }
        var asked = new Stopwatch();
        Map<String, Object> verdict;
        try {
            verdict = cluster.ask("/v1/verify", question, Nodes.FAILOVER);
        } catch (ChanceryException error) {
            if (error.reason().equals(Reasons.EVERYTHING_SUSPENDED)) {
                // While the whole cluster is suspended, the service cannot get its own token for
                // verification. No caller's token is valid then either, so respond with 401.
                challenge(request, response, "error=\"invalid_token\"");
                refuse(response, 401, "invalid_token", "the token is not accepted");
                return false;
            }
            LOG.log(System.Logger.Level.ERROR, "cannot verify tokens: " + error.getMessage());
            response.setHeader("Retry-After", "1");
            boolean isTemporary = error.kind() == Kind.UNAVAILABLE || error.kind() == Kind.THROTTLED;
            refuse(response, isTemporary ? 503 : 500, isTemporary ? "temporarily_unavailable" : "server_error", "this service cannot verify tokens");
            return false;
        }
        int status = ((Number) verdict.get("status")).intValue();
        var body = new HashMap<String, Object>();
        ((Map<?, ?>) verdict.get("body")).forEach((name, value) -> body.put(name.toString(), value));
        if (status == 200) {
            // Only the holder of a valid token can fill the memory.
            if (proof != null && !isNew(PROOFS.add(proof, System.nanoTime()), request, response)) {
                return false;
            }
            request.setAttribute(Caller.ATTRIBUTE, new Caller(cluster, (String) question.get("token"), body, verdict.get("revision"), asked));
        } else if (status == 422) {
            LOG.log(System.Logger.Level.ERROR, "check the filter's audience and scopes: " + body.get("error_description"));
            refuse(response, 500, "server_error", "this service cannot verify tokens");
        } else {
            ((Map<?, ?>) verdict.get("headers")).forEach((name, value) -> response.setHeader(name.toString(), value.toString()));
            boolean isLimited = "tool_call_not_allowed".equals(body.get("error"));
            refuse(response, status, body.get("error"), isLimited ? "this service accepts no token with tool limits" : body.get("error_description"));
        }
        return status == 200;
    }

    /** Refuses the request unless its proof is new. */
    private boolean isNew(AcceptedProofs.Outcome outcome, HttpServletRequest request, HttpServletResponse response) throws IOException, ServletException {
        if (outcome == AcceptedProofs.Outcome.REPLAYED) {
            recordRefusal(request, Reasons.INVALID_DPOP_PROOF);
            challenge(request, response, "error=\"invalid_dpop_proof\"");
            refuse(response, 401, "invalid_dpop_proof", "the proof was used before: sign a new one for each request");
        } else if (outcome == AcceptedProofs.Outcome.FULL) {
            response.setHeader("Retry-After", "1");
            refuse(response, 503, "temporarily_unavailable", "this service cannot remember more DPoP proofs at the moment");
        }
        return outcome == AcceptedProofs.Outcome.NEW;
    }

    /** Adds a refusal that no node has decided to the call log. */
    private void recordRefusal(HttpServletRequest request, String reason) throws ServletException {
        var call = Map.of("outcome", "refused", "method", request.getMethod(), "reason", reason);
        var calls = Map.of("resource", audience, "token", question(request).getOrDefault("token", ""), "calls", List.of(call));
        try {
            cluster.ask("/v1/calls", Map.of("tokens", List.of(calls)), Nodes.FAILOVER);
        } catch (ChanceryException error) {
            LOG.log(System.Logger.Level.WARNING, "cannot record a refused call: " + error.getMessage());
        }
    }

    /**
     * Builds the body for {@code /v1/verify}. It sends an empty tool name, which no tool limit allows, so the
     * node refuses every token that has tool limits.
     */
    private Map<String, Object> question(HttpServletRequest request) throws ServletException {
        var question = new HashMap<String, Object>(Map.of("resource", audience, "scope", scope, "method", request.getMethod(), "tool", ""));
        String[] credential = only(request, "Authorization").split(" +", 2);
        boolean hasProof = credential[0].equalsIgnoreCase("DPoP");
        if (hasProof || credential[0].equalsIgnoreCase("Bearer")) {
            question.put("token", credential.length == 2 ? credential[1] : "");
        }
        if (hasProof) {
            // Build the URL from the configured origin instead of the Host header, which an attacker who
            // replays a DPoP proof can choose.
            String path = request.getRequestURI(), proof = only(request, "DPoP");
            String signed = Jose.claimsOf(proof).get("htu") instanceof String htu ? htu : "";
            PublicUrl base = PublicUrl.of(signed).origin().equals(publicUrl.origin()) ? publicUrl : PublicUrl.of(audience);
            question.put("url", path.startsWith("/") && path.length() <= MAX_LENGTH ? base.requested(path, signed) : "");
            question.put("dpop", proof);
            if (proof.isEmpty()) {
                question.put("token", "");
            }
        }
        if (request.getAttribute("jakarta.servlet.request.X509Certificate") instanceof X509Certificate[] chain && chain.length > 0) {
            try {
                question.put("certificate_sha256", Jose.sha256(chain[0].getEncoded()));
            } catch (CertificateEncodingException error) {
                throw new ServletException(error);
            }
        }
        return question;
    }

    /** The header's value, or an empty string if it is missing, repeated or too long. */
    private static String only(HttpServletRequest request, String name) {
        var values = Collections.list(request.getHeaders(name));
        return values.size() == 1 && values.get(0).length() <= MAX_LENGTH ? values.get(0) : "";
    }

    /** Challenges in the scheme that the request used (RFC 9449 §7.1). */
    private static void challenge(HttpServletRequest request, HttpServletResponse response, String parameters) {
        boolean hasProof = only(request, "Authorization").regionMatches(true, 0, "DPoP ", 0, 5);
        response.setHeader("WWW-Authenticate", (hasProof ? "DPoP algs=\"ES256 EdDSA Ed25519\", " : "Bearer ") + parameters);
    }

    private static void refuse(HttpServletResponse response, int status, Object error, Object description) throws IOException {
        response.setStatus(status);
        response.setContentType("application/json");
        response.setHeader("Cache-Control", "no-store");
        response.getWriter().write(JSONObjectUtils.toJSONString(Map.of("error", error, "error_description", description)));
    }
}
