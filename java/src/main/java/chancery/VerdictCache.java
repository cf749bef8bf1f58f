package chancery;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * The verdicts that a process may reuse, and the lease under which it may. It does no I/O.
 *
 * <p>The cache numbers the answers that report a change, and remembers the last such number for each tag. A
 * verdict or a running call has a <em>stamp</em>: the number that was current when a node confirmed it. It is
 * in doubt once one of its tags has a higher number. So a change scans no verdicts, and calls need not register.
 */
final class VerdictCache {
    static final int MAX_VERDICTS = 20_000;
    /** The stamp of an answer that the lease does not cover. */
    static final long UNCOVERED = -1;

    /** What a request says about the cache. An answer counts only in the generation of its request. */
    record Position(long generation, String text) {}

    private final int maxChangedTags;
    private final LinkedHashMap<Question.Key, Acceptance> verdicts = new LinkedHashMap<>(16, 0.75f, true);
    /** Ordered by the number of the change. */
    private final LinkedHashMap<Object, Long> changedTags = new LinkedHashMap<>();
    private long changes;
    /** The changes up to this number are forgotten, so every lower stamp is in doubt. */
    private long horizon;
    private Position position = new Position(0, "none");
    private long revision;
    private Stopwatch leaseAge = new Stopwatch();
    private long leaseMs;

    VerdictCache(int maxChangedTags) {
        this.maxChangedTags = maxChangedTags;
    }

    synchronized Position position() {
        return position;
    }

    /** Applies the {@code lease} of an answer, and returns the stamp for the answer's verdict. */
    synchronized long apply(Position sent, Stopwatch age, Map<?, ?> lease) {
        if (sent.generation() != position.generation()) {
            return UNCOVERED;
        }
        boolean forget = Boolean.TRUE.equals(lease.get("forget"));
        if (forget) {
            verdicts.clear();
            changedTags.clear();
            horizon = ++changes;
            notifyAll();
        } else if (lease.get("changed") instanceof List<?> tags && !tags.isEmpty()) {
            changes++;
            tags.forEach(tag -> changedTags.putLast(tag, changes));
            while (changedTags.size() > maxChangedTags) {
                horizon = changedTags.pollFirstEntry().getValue();
            }
            notifyAll();
        }
        long ms = Reply.number(lease, "ms");
        if (forget || ms - age.millis() > leaseMs - leaseAge.millis()) {
            leaseAge = age;
            leaseMs = ms;
        }
        if (!forget && Reply.number(lease, "revision") < revision) {
            return UNCOVERED;
        }
        position = new Position(position.generation() + (forget ? 1 : 0), (String) lease.get("position"));
        revision = Reply.number(lease, "revision");
        return changes;
    }

    synchronized void put(Question.Key key, Acceptance verdict) {
        if (verdict.reuseMs() > 0 && !isInDoubt(verdict.tags(), verdict.stamp())) {
            verdicts.put(key, verdict);
            if (verdicts.size() > MAX_VERDICTS) {
                verdicts.pollFirstEntry();
            }
        }
    }

    /** Returns the stored verdict, or null. It may be reused only if {@link #confirm(Acceptance)} agrees. */
    synchronized Acceptance get(Question.Key key) {
        return verdicts.get(key);
    }

    /** Returns null unless the verdict may be reused now. */
    synchronized Confirmation confirm(Acceptance verdict) {
        return verdict.age().millis() < verdict.reuseMs() ? confirm(verdict.tags(), verdict.stamp()) : null;
    }

    /** Returns null unless the lease shows that the token with these tags has not been revoked. */
    synchronized Confirmation confirm(List<?> tags, long stamp) {
        return !isInDoubt(tags, stamp) && leaseAge.millis() < leaseMs ? new Confirmation(revision, leaseAge) : null;
    }

    synchronized boolean isInDoubt(List<?> tags, long stamp) {
        return stamp < horizon || stamp < changes && tags.stream().anyMatch(tag -> changedTags.getOrDefault(tag, 0L) > stamp);
    }

    /** Waits for the next change, for at most {@code ms}. It returns at once if the token is in doubt. */
    synchronized void awaitChange(List<?> tags, long stamp, long ms) throws InterruptedException {
        if (!isInDoubt(tags, stamp)) {
            wait(ms);
        }
    }
}
