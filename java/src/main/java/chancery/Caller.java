package chancery;

import chancery.ChanceryException.Kind;
import jakarta.servlet.ServletRequest;
import java.security.Principal;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Who made a request, according to its verified token. It is thread-safe. */
public final class Caller implements Principal, Verdict {
    static final String ATTRIBUTE = Caller.class.getName();
    private static final long POLL_MS = 1000;
    /**
     * How long {@link #check} waits for a node. Added to POLL_MS, it makes {@code check} fail after five
     * seconds without an answer.
     */
    private static final long PATIENCE_MS = 4000;
    /** Work that ends sooner causes no renewal of the lease. */
    private static final long SHORT_WORK_NANOS = 300_000_000;
    /** How often {@link #watch} calls {@link #check} if nothing changes. */
    private static final long WATCH_MS = 250;

    final IncomingCall call;
    private final Cluster cluster;
    private final Map<String, Object> claims;
    private final List<?> tags;
    private final long began = System.nanoTime();
    /** See {@link VerdictCache}. */
    private volatile long stamp;
    /** Null while the token is in doubt. */
    private Stopwatch sinceAnswer;
    private long revision;
    private volatile String ended;

    Caller(Cluster cluster, IncomingCall call, Acceptance verdict, Confirmation confirmation) {
        this.cluster = cluster;
        this.call = call;
        this.claims = verdict.claims();
        this.tags = verdict.tags();
        this.stamp = verdict.stamp();
        this.revision = confirmation.revision();
        this.sinceAnswer = confirmation.age();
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
        return Jose.claimsOf(call.token).get(name);
    }

    /** The token itself, for {@link TokenSource#onBehalfOf}. */
    public String token() {
        return call.token;
    }

    /** All claims that the node has returned. */
    public Map<String, Object> claims() {
        return claims;
    }

    private List<String> list(String claim) {
        return claims.get(claim) instanceof List<?> list ? list.stream().map(Object::toString).toList() : List.of();
    }

    /** Like {@link #checkTool(String, Map, String, String)}, for a service without actions and locations. */
    public void checkTool(String tool, Map<String, ?> arguments) {
        checkTool(tool, arguments, null, null);
    }

    /**
     * Throws if the token's tool limits forbid this call, and records that refusal. The arguments are parsed
     * JSON: maps, strings, numbers and Booleans. The action and the location may be null.
     *
     * @throws ChanceryException with the reason {@code TOOL_CALL_NOT_ALLOWED}
     */
    public void checkTool(String tool, Map<String, ?> arguments, String action, String location) {
        List<?> limits = claims.get("tool_calls") instanceof List<?> list ? list : List.of();
        if (ToolLimits.excess(limits, tool, arguments, action, location) instanceof String excess) {
            var refused = new Reporter.Call((String) claims.get("aud"), call.token, call.method, tool);
            Reporter.reportRefusal(cluster, refused, Reasons.TOOL_CALL_NOT_ALLOWED);
            String message = getName() + " may not call `" + refused.tool() + "`: its token does not allow this " + excess;
            throw new ChanceryException(Kind.REFUSED, Reasons.TOOL_CALL_NOT_ALLOWED, message);
        }
    }

    /**
     * Throws if the caller's token is no longer valid. Call this before each step that cannot be undone,
     * including in background work after the response. It asks a node again if the last answer is more than a
     * second old, unless the lease of {@link Cluster#withReuse} covers the token.
     *
     * @throws ChanceryException of the kind {@code STOPPED}, if the token is revoked or no node answers
     */
    public synchronized void check() {
        var waited = new Stopwatch();
        while (ended == null && !isConfirmed() && !poll(PATIENCE_MS - waited.millis())) {
            ended = waited.millis() >= PATIENCE_MS || Thread.currentThread().isInterrupted() ? Reasons.STALE : null;
            LockSupport.parkNanos(100_000_000);
        }
        if (ended != null) {
            String why = switch (ended) {
                case Reasons.STALE -> "no node has confirmed its token";
                case Reasons.EXPIRED -> "its token has expired";
                default -> "its token was revoked";
            };
            throw new ChanceryException(Kind.STOPPED, ended, getName() + " may not continue: " + why);
        }
    }

    /** Why {@link #check} has thrown, or null. */
    String ended() {
        return ended;
    }

    /** Like {@link #check}, but also throws if the token has expired. Returns the milliseconds until it does. */
    synchronized long checkUnexpired() {
        long leftMs = 1000 * Reply.number(claims, "exp") - System.currentTimeMillis();
        ended = ended == null && leftMs <= 0 ? Reasons.EXPIRED : ended;
        check();
        return leftMs;
    }

    /** Returns once {@code isDone}. Throws like {@link #check} as soon as the token is revoked, and also when it expires. */
    void watch(BooleanSupplier isDone) {
        try {
            while (!isDone.getAsBoolean()) {
                long leftMs = checkUnexpired();
                long covered = stamp, ms = Math.min(leftMs, WATCH_MS);
                if (covered == VerdictCache.UNCOVERED) {
                    Thread.sleep(ms);
                } else {
                    cluster.reuse.cache.awaitChange(tags, covered, ms);
                }
            }
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
    }

    /** Whether the lease or a recent answer shows that the token is valid. */
    private boolean isConfirmed() {
        if (stamp != VerdictCache.UNCOVERED) {
            if (System.nanoTime() - began > SHORT_WORK_NANOS) {
                cluster.reuse.keepLease();
            }
            if (cluster.reuse.cache.confirm(tags, stamp) instanceof Confirmation confirmation) {
                revision = Math.max(revision, confirmation.revision());
                sinceAnswer = confirmation.age();
                return true;
            }
            sinceAnswer = cluster.reuse.cache.isInDoubt(tags, stamp) ? null : sinceAnswer;
        }
        return sinceAnswer != null && sinceAnswer.millis() < POLL_MS;
    }

    /**
     * Asks a node whether the token is still valid, and stores the result. Returns false if no node gave a
     * current answer.
     */
    private boolean poll(long withinMs) {
        try {
            var question = Map.of("resource", claims.get("aud"), "token", call.token, "revision", revision);
            Reply reply = cluster.askUnderLease("/v1/ended", question, Map.of(), Duration.ofMillis(withinMs));
            if (reply.status() != 200 || Reasons.STALE.equals(reply.object("body").get("ended"))) {
                return false;
            }
            ended = (String) reply.object("body").get("ended");
            revision = reply.revision();
            sinceAnswer = reply.age();
            // A token has no tags if the node that accepted it gave no lease.
            stamp = tags.isEmpty() ? VerdictCache.UNCOVERED : reply.stamp();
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
