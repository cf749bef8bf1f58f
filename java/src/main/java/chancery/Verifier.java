package chancery;

import chancery.AcceptedProofs.Outcome;
import chancery.ChanceryException.Kind;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Pattern;

/**
 * Checks and records the calls to a service, without a framework. It is thread-safe. Tokens that are bound
 * to one request are refused.
 */
public final class Verifier {
    private static final System.Logger LOG = System.getLogger("chancery");
    private static final AcceptedProofs PROOFS = new AcceptedProofs(1 << 20, System.nanoTime());
    private static final Pattern AROUND_PATH = Pattern.compile("^https?://[^/?]*|\\?.*");
    private static final String CANNOT_VERIFY = "this service cannot verify tokens";
    private static final String NO_TOOL_LIMITS = "this service accepts no token with tool limits";

    private final Cluster cluster;
    final String audience;
    private final String scope;
    private final PublicUrl publicUrl;
    private final boolean checksTools;

    /** Requires a token for {@code audience}, which is the service's URL, with all of {@code scopes}. */
    public Verifier(Cluster cluster, String audience, String... scopes) {
        this(cluster, audience, String.join(" ", scopes), PublicUrl.of(audience), false);
    }

    private Verifier(Cluster cluster, String audience, String scope, PublicUrl publicUrl, boolean checksTools) {
        this.cluster = cluster;
        this.audience = audience;
        this.scope = scope;
        this.publicUrl = publicUrl;
        this.checksTools = checksTools;
    }

    /**
     * Returns a verifier for a service that clients call at {@code url}, if that is not its audience. A DPoP proof
     * must name the origin of one of the two. The URL's path is the prefix that a proxy may strip.
     */
    public Verifier withPublicUrl(String url) {
        if (!PublicUrl.of(url).isHttp()) {
            throw new IllegalArgumentException("the public URL must be like https://api.example/bank");
        }
        return new Verifier(cluster, audience, scope, PublicUrl.of(url), checksTools);
    }

    /**
     * Returns a verifier that accepts a token with tool limits even if the call names no tool. Every handler
     * behind it must then call {@link Caller#checkTool}.
     */
    public Verifier withToolChecksInHandlers() {
        return new Verifier(cluster, audience, scope, publicUrl, true);
    }

    /** Checks and records a call. It blocks while it asks a node, for up to ten seconds if none answers. */
    public Verdict verify(IncomingCall call) {
        Question question = question(call);
        return reused(question) instanceof Caller caller ? caller : ask(question);
    }

    /** Like {@link #verify}, for an event loop. A reused verdict completes at once, and any other in a virtual thread. */
    public CompletableFuture<Verdict> verifyAsync(IncomingCall call) {
        Question question = question(call);
        return reused(question) instanceof Caller caller
                ? CompletableFuture.completedFuture(caller)
                : CompletableFuture.supplyAsync(() -> ask(question), Thread::startVirtualThread);
    }

    /** Checks a call that was accepted and counted already, against this verifier's own requirements. */
    Verdict verifyAgain(Caller caller) {
        if (!Arrays.stream(scope.split(" ")).allMatch(it -> it.isEmpty() || caller.scopes().contains(it))) {
            recordRefusal(caller.call, Reasons.INSUFFICIENT_SCOPE);
            var challenge = caller.call.challenge("insufficient_scope", ", scope=\"" + scope + "\"");
            return new Refusal(403, challenge, "insufficient_scope", "the token lacks a required scope");
        }
        if (!checksTools && caller.claims().containsKey("tool_calls")) {
            recordRefusal(caller.call, Reasons.TOOL_LIMITS_NOT_CHECKED);
            return new Refusal(403, Map.of(), "tool_call_not_allowed", NO_TOOL_LIMITS);
        }
        return caller;
    }

    private Question question(IncomingCall call) {
        if (call.proof == null) {
            return new Question(audience, scope, checksTools, call, null, "");
        }
        // Build the URL from the configured origin instead of the Host header, which an attacker who replays
        // a DPoP proof can choose.
        var proof = new Proof(call.proof);
        String path = AROUND_PATH.matcher(call.target).replaceAll(""), signed = proof.claim("htu");
        boolean isPublic = signed.startsWith(publicUrl.origin() + "/") || PublicUrl.of(signed).origin().equals(publicUrl.origin());
        PublicUrl base = isPublic ? publicUrl : PublicUrl.of(audience);
        String url = path.startsWith("/") && path.length() <= IncomingCall.MAX_LENGTH ? base.requested(path, signed) : "";
        return new Question(audience, scope, checksTools, call, proof, url);
    }

    private Caller reused(Question question) {
        return cluster.reuse == null ? null : cluster.reuse.caller(question, PROOFS);
    }

    private Verdict ask(Question question) {
        IncomingCall call = question.call();
        Proof proof = question.proof();
        // Refuse a known replay first, or a node would record it as accepted.
        if (proof != null && refusal(PROOFS.check(proof.id, System.nanoTime()), call) instanceof Refusal refusal) {
            return refusal;
        }
        // A process that reports its hits also reports this call, which then counts once even if it is checked twice.
        var waited = new Stopwatch();
        boolean isDeferred = cluster.reuse != null && cluster.reuse.reporter.takesMiss();
        Reply reply;
        try {
            reply = cluster.askUnderLease("/v1/verify", question.body(), question.headers(isDeferred),
                    Nodes.FAILOVER.minusMillis(waited.millis()));
        } catch (ChanceryException error) {
            return refusal(error, call);
        }
        if (reply.status() != 200) {
            return refusal(reply, call);
        }
        // Only the holder of a valid token can fill the memory.
        if (proof != null && refusal(PROOFS.add(proof.id, System.nanoTime()), call) instanceof Refusal refusal) {
            return refusal;
        }
        if (isDeferred && !cluster.reuse.reporter.record(Reporter.Call.of(audience, call))) {
            Reporter.reportNow(cluster, Reporter.Call.of(audience, call), Map.of("outcome", "accepted"));
        }
        var acceptance = Acceptance.of(reply, proof);
        if (cluster.reuse != null) {
            cluster.reuse.cache.put(question.key(), acceptance);
        }
        return new Caller(cluster, call, acceptance, new Confirmation(reply.revision(), reply.age()));
    }

    private static Refusal refusal(ChanceryException error, IncomingCall call) {
        if (error.reason().equals(Reasons.EVERYTHING_SUSPENDED)) {
            // While the whole cluster is suspended, the service cannot get its own token for verification.
            // No caller's token is valid then either, so respond with 401.
            return new Refusal(401, call.challenge("invalid_token", ""), "invalid_token", "the token is not accepted");
        }
        LOG.log(System.Logger.Level.ERROR, "cannot verify tokens: " + error.getMessage());
        boolean isTemporary = error.kind() == Kind.UNAVAILABLE || error.kind() == Kind.THROTTLED;
        return isTemporary ? unavailable(CANNOT_VERIFY) : new Refusal(500, Map.of("Retry-After", "1"), "server_error", CANNOT_VERIFY);
    }

    private static Refusal refusal(Reply reply, IncomingCall call) {
        String error = (String) reply.object("body").get("error"), description = (String) reply.object("body").get("error_description");
        if (reply.status() == 422) {
            LOG.log(System.Logger.Level.ERROR, "check the service's audience and scopes: " + description);
            return new Refusal(500, Map.of(), "server_error", CANNOT_VERIFY);
        }
        var headers = new HashMap<String, String>();
        reply.object("headers").forEach((name, value) -> headers.put(name.toString(), value.toString()));
        boolean isLimited = call.tool == null && error.equals("tool_call_not_allowed");
        return new Refusal(reply.status(), headers, error, isLimited ? NO_TOOL_LIMITS : description);
    }

    /** Returns null if the proof is new. */
    private Refusal refusal(Outcome outcome, IncomingCall call) {
        return switch (outcome) {
            case NEW -> null;
            case FULL -> unavailable("this service cannot remember more DPoP proofs at the moment");
            case REPLAYED -> {
                recordRefusal(call, Reasons.INVALID_DPOP_PROOF);
                String description = "the proof was used before: sign a new one for each request";
                yield new Refusal(401, call.challenge("invalid_dpop_proof", ""), "invalid_dpop_proof", description);
            }
        };
    }

    private static Refusal unavailable(String description) {
        return new Refusal(503, Map.of("Retry-After", "1"), "temporarily_unavailable", description);
    }

    private void recordRefusal(IncomingCall call, String reason) {
        Reporter.reportRefusal(cluster, Reporter.Call.of(audience, call), reason);
    }
}
