package chancery;

import chancery.AcceptedProofs.Outcome;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.LongAdder;

/** Accepts calls with cached verdicts, and renews the cache's lease while it is in use. */
final class Reuse {
    /** How long renewals continue after the lease was last used. */
    private static final long IDLE_NANOS = 1_000_000_000;
    private static final int MAX_CHANGED_TAGS = 10_000;

    final VerdictCache cache = new VerdictCache(MAX_CHANGED_TAGS);
    private final Cluster cluster;
    final Reporter reporter;
    private final LongAdder hits = new LongAdder(), misses = new LongAdder();
    private final AtomicBoolean isRenewing = new AtomicBoolean();
    private volatile long usedAt;

    Reuse(Cluster cluster) {
        this.cluster = cluster;
        this.reporter = new Reporter(cluster::report);
    }

    ReuseStats stats() {
        return new ReuseStats(hits.sum(), misses.sum());
    }

    /** Accepts and records the call without I/O, or returns null if a node must decide. */
    Caller caller(Question question, AcceptedProofs proofs) {
        Caller caller = hit(question, proofs);
        (caller == null ? misses : hits).increment();
        return caller;
    }

    private Caller hit(Question question, AcceptedProofs proofs) {
        IncomingCall call = question.call();
        Proof proof = question.proof();
        Question.Key key = question.key();
        Acceptance verdict = cache.get(key);
        if (verdict == null || call.tool != null && verdict.claims().containsKey("tool_calls")) {
            return null;
        }
        // Checking a signature is slow, so rule out the other reasons for a miss first.
        if (proof != null && (cache.confirm(verdict) == null || !proof.follows(verdict, call.method, question.url(), key.tokenSha256()))) {
            return null;
        }
        Confirmation confirmation = cache.confirm(verdict);
        // Remember the proof only for a hit, or the call would look like a replay on its way to a node.
        if (confirmation == null || !reporter.recordIf(Reporter.Call.of(question.audience(), call),
                () -> cache.confirm(verdict) != null && (proof == null || proofs.add(proof.id, System.nanoTime()) == Outcome.NEW))) {
            return null;
        }
        keepLease();
        return new Caller(cluster, call, verdict, confirmation);
    }

    /** Keeps one renewal outstanding for the next second. */
    void keepLease() {
        usedAt = System.nanoTime();
        if (!isRenewing.get() && !isRenewing.getAndSet(true)) {
            Thread.ofPlatform().daemon().name("chancery-lease").start(this::renew);
        }
    }

    private void renew() {
        try {
            while (System.nanoTime() - usedAt < IDLE_NANOS) {
                try {
                    // One attempt at a time, because a lease counts from the start of the request.
                    if (cluster.askUnderLease("/v1/lease", Map.of(), Map.of(), Duration.ZERO).status() != 204) {
                        Thread.sleep(Nodes.PAUSE_AFTER_REFUSAL);
                    }
                } catch (ChanceryException error) {
                    Thread.sleep(Nodes.pauseAfter(error));
                }
            }
        } catch (InterruptedException _) {
            // The next hit starts another thread.
        } finally {
            isRenewing.set(false);
        }
    }
}
