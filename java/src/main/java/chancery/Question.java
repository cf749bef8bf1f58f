package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.HashMap;
import java.util.Map;

/**
 * What a service asks about a call.
 *
 * @param proof the DPoP proof, or null
 * @param url the URL that the proof must name
 */
record Question(String audience, String scope, boolean checksTools, IncomingCall call, Proof proof, String url) {
    /** Everything on which a reusable verdict depends. The token's hash is much smaller than the token. */
    record Key(String tokenSha256, String audience, String scope, String certificateSha256, boolean checksTools, boolean hasProof) {}

    Key key() {
        String hash = call.token == null ? "" : Jose.sha256(call.token.getBytes(UTF_8));
        return new Key(hash, audience, scope, call.certificateSha256, checksTools, proof != null);
    }

    /** The body for {@code /v1/verify}. */
    Map<String, Object> body() {
        var body = new HashMap<String, Object>(Map.of("resource", audience, "scope", scope, "method", call.method));
        body.put("token", call.token);
        body.put("certificate_sha256", call.certificateSha256);
        if (proof != null) {
            body.putAll(Map.of("dpop", call.proof, "url", url));
        }
        if (call.tool != null) {
            body.put("tool", call.tool);
            // Arguments may exceed a node's limit for requests, and only matter to a token with tool limits.
            body.put("arguments", call.arguments.isEmpty() || hasNoToolLimits() ? null : call.arguments);
        } else if (!checksTools) {
            // No tool limit allows an empty name, whatever an operator has declared about the service.
            body.put("tool", "");
        }
        body.values().removeIf(it -> it == null);
        return body;
    }

    /** If {@code isDeferred}, the node records the call only if it refuses it. */
    Map<String, String> headers(boolean isDeferred) {
        var headers = new HashMap<String, String>();
        if (checksTools) {
            headers.put("Chancery-Checks", "tools");
        }
        if (isDeferred) {
            headers.put("Chancery-Report", "deferred");
        }
        return headers;
    }

    private boolean hasNoToolLimits() {
        Map<String, Object> claims = call.token == null ? Map.of() : Jose.claimsOf(call.token);
        return !claims.isEmpty() && !claims.containsKey("authorization_details");
    }
}
