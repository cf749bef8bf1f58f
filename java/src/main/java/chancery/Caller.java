package chancery;

import chancery.ChanceryException.Kind;
import jakarta.servlet.ServletRequest;
import java.security.Principal;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Who made a request, according to its verified token. It is thread-safe. */
public final class Caller implements Principal {
    static final String ATTRIBUTE = Caller.class.getName();
    private static final long POLL_MS = 1000;
    /**
     * How long {@link #check} waits for a node. Added to POLL_MS, it makes {@code check} fail after five
     * seconds without an answer.
     */
    private static final long PATIENCE_MS = 4000;

    private final Cluster cluster;
    private final String token;
    private final Map<String, Object> claims;
    private Object revision;
    private Stopwatch sinceAnswer;
    private String ended;

    Caller(Cluster cluster, String token, Map<String, Object> claims, Object revision, Stopwatch sinceAnswer) {
        this.cluster = cluster;
        this.token = token;
        this.claims = Collections.unmodifiableMap(claims);
        this.revision = revision;
        this.sinceAnswer = sinceAnswer;
    }

    /** The caller of a request that {@link ChanceryFilter} has let through. */
    public static Caller of(ServletRequest request) {
        if (request.getAttribute(ATTRIBUTE) instanceof Caller caller) {
            return caller;
        }
        throw new IllegalStateException("this request did not pass through ChanceryFilter");
    }

    /** The SPIFFE ID of the token's subject: an agent, or the person for whom an agent acts. */
    @Override
    public String getName() {
        return (String) claims.get("sub");
    }

    /**
     * A name for the owner of stored data: {@code SUBJECT via ACTOR in TENANT}. It has one {@code via} for each
     * actor, and {@code in} only if the token has a tenant.
     */
    public String identity() {
        String chain = Stream.concat(Stream.of(getName()), actors().stream()).collect(Collectors.joining(" via "));
        return tenant() instanceof String tenant ? chain + " in " + tenant : chain;
    }

    /** The agents that act for the subject, starting with the direct caller. */
    public List<String> actors() {
        return list("act");
    }

    /** The owners of the agents in the token. */
    public List<String> owners() {
        return list("own");
    }

    public List<String> scopes() {
        return claims.get("scope") instanceof String scope && !scope.isEmpty() ? List.of(scope.split(" ")) : List.of();
    }

    /** The tenant that the token is for, or null. */
    public String tenant() {
        return claim("tenant") instanceof String tenant ? tenant : null;
    }

    /**
     * Returns the named claim from the verified token, or null if it is absent. A custom claim is a string or
     * a list of strings.
     */
    public Object claim(String name) {
        return Jose.claimsOf(token).get(name);
    }

    /** The token itself, for {@link TokenSource#onBehalfOf}. */
    public String token() {
        return token;
    }

    /** All claims that the node has returned. */
    public Map<String, Object> claims() {
        return claims;
    }

    private List<String> list(String claim) {
        return claims.get(claim) instanceof List<?> list ? list.stream().map(Object::toString).toList() : List.of();
    }

    /**
     * Throws if the caller's token is no longer valid. Call this before each step that cannot be undone,
     * including in background work after the response. It asks a node again if the last answer is more than a
     * second old.
     *
     * @throws ChanceryException of the kind {@code STOPPED}, if the token is revoked or no node answers
     */
    public synchronized void check() {
        var waited = new Stopwatch();
        while (ended == null && sinceAnswer.millis() >= POLL_MS && !poll(PATIENCE_MS - waited.millis())) {
            ended = waited.millis() >= PATIENCE_MS || Thread.currentThread().isInterrupted() ? Reasons.STALE : null;
            LockSupport.parkNanos(100_000_000);
        }
        if (ended != null) {
            String why = ended.equals(Reasons.STALE) ? "no node has confirmed its token" : "its token was revoked";
            throw new ChanceryException(Kind.STOPPED, ended, getName() + " may not continue: " + why);
        }
    }

    /**
     * Asks a node whether the token is still valid, and stores the result. Returns false if no node gave a
     * current answer.
     */
    private boolean poll(long withinMs) {
        var asked = new Stopwatch();
        try {
            var question = Map.of("resource", claims.get("aud"), "token", token, "revision", revision);
            var answer = cluster.ask("/v1/ended", question, Duration.ofMillis(withinMs));
            if (!(answer.get("body") instanceof Map<?, ?> body) || !answer.containsKey("revision") || Reasons.STALE.equals(body.get("ended"))) {
                return false;
            }
            ended = (String) body.get("ended");
            revision = answer.get("revision");
            sinceAnswer = asked;
            return true;
        } catch (ChanceryException noAnswer) {
            return false;
        }
    }

    @Override
    public String toString() {
        return getName();
    }
}
