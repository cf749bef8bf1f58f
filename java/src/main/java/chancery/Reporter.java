package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.nimbusds.jose.util.JSONObjectUtils;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BiConsumer;
import java.util.function.BooleanSupplier;

/**
 * Adds the calls that no node has recorded to the call log.
 *
 * <p>With reuse, calls are sent in numbered reports, so a repeated report counts once. A report that is <em>open</em>
 * promises another within five seconds, so a killed process leaves a gap in the log. A call is left to a later report
 * only under that promise.
 */
final class Reporter {
    private static final System.Logger LOG = System.getLogger("chancery");
    private static final long INTERVAL_MS = 2000, MAX_DELAY_MS = 5000, IDLE_MS = 10_000;
    /** The gap that a broken promise leaves in the call log covers at least this long. */
    private static final long OVERDUE_MS = 10_000;
    /** After this long without a call, a process stops trying to deliver an empty closing report. */
    private static final long GIVE_UP_MS = 60_000;
    static final int SEND_EARLY_AT = 2000, MAX_QUEUED = 10_000;
    /** A node accepts 64 KiB, including the report's number. */
    private static final int MAX_BYTES = 63 * 1024;

    /** Calls that are counted together. */
    record Call(String audience, String token, String method, String tool) {
        /** Truncates names as a node does, so that every call fits into a report. */
        Call {
            method = method.substring(0, Math.min(method.length(), 64));
            tool = tool.substring(0, Math.min(tool.length(), 128));
        }

        static Call of(String audience, IncomingCall call) {
            return new Call(audience, call.token == null ? "" : call.token, call.method, call.tool == null ? "" : call.tool);
        }

        private String toJson(Map<String, Object> outcome) {
            var members = new HashMap<>(outcome);
            members.putAll(Map.of("method", method, "tool", tool));
            return JSONObjectUtils.toJSONString(Map.of("resource", audience, "token", token, "calls", List.of(members)));
        }
    }

    /** The contents of a report's array {@code tokens}, and the number of calls in it. */
    private record Part(String tokens, long calls) {}

    private static final class Count {
        final long firstMs = System.currentTimeMillis();
        long calls;
    }

    /** Delivers a report within the given time, or throws. */
    private final BiConsumer<String, Duration> node;
    private final long process = new SecureRandom().nextLong(1, 1L << 53);
    private long sequence;
    /** The calls that the cluster has refused to record. The next report makes them a gap. */
    private long dropped;
    private Map<Call, Count> queued = new HashMap<>();
    /** The ages of the oldest calls that are queued and that are being sent. Null if there are none. */
    private Stopwatch queuedAge, sendingAge;
    private Stopwatch idle;
    /** Runs since a call first waited for the reports to open. Null if none has waited for the next promise. */
    private Stopwatch opening;
    /** Runs since the last open report was sent. Null if the reports are closed. */
    private Stopwatch promise;
    private Thread sender;
    private boolean isRefused, isExiting;

    Reporter(BiConsumer<String, Duration> node) {
        this.node = node;
    }

    /** Reports a refusal at once, because a platform may freeze the process after its response. */
    static void reportRefusal(Cluster cluster, Call call, String reason) {
        reportNow(cluster, call, Map.of("outcome", "refused", "reason", reason));
    }

    static void reportNow(Cluster cluster, Call call, Map<String, Object> outcome) {
        try {
            cluster.report("{\"tokens\":[" + call.toJson(outcome) + "]}", Nodes.FAILOVER);
        } catch (ChanceryException error) {
            LOG.log(System.Logger.Level.WARNING, "cannot record a call: " + error.getMessage());
        }
    }

    /**
     * Records a hit and returns true, if hits are allowed and {@code accept} then returns true. No closing
     * report can come between the two. If reporting is closed, this opens it in the background.
     */
    synchronized boolean recordIf(Call call, BooleanSupplier accept) {
        if (isExiting) {
            return false;
        }
        idle = new Stopwatch();
        startSender();
        Stopwatch oldest = sendingAge == null ? queuedAge : sendingAge;
        boolean isOverdue = oldest != null && oldest.millis() > MAX_DELAY_MS;
        return hasRoom() && !isOverdue && accept.getAsBoolean() && record(call);
    }

    /** Whether to report a call that a node is about to check. Waits for the reports to open. */
    synchronized boolean takesMiss() {
        idle = new Stopwatch();
        if (isPromised()) {
            return hasRoom();
        }
        Stopwatch waited = opening = opening == null ? idle : opening;
        try {
            while (!isPromised() && !isRefused && !isExiting && waited.millis() < MAX_DELAY_MS) {
                startSender();
                wait(Math.max(MAX_DELAY_MS - waited.millis(), 1));
            }
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
        return hasRoom();
    }

    private boolean hasRoom() {
        return isPromised() && !isExiting && queued.size() < MAX_QUEUED;
    }

    private boolean isPromised() {
        return promise != null && promise.millis() < OVERDUE_MS;
    }

    /** Queues an accepted call that began while reporting was open. Returns false if the process is exiting. */
    synchronized boolean record(Call call) {
        if (isExiting) {
            return false;
        }
        startSender();
        queuedAge = queuedAge == null ? new Stopwatch() : queuedAge;
        queued.computeIfAbsent(call, _ -> new Count()).calls++;
        if (queued.size() == SEND_EARLY_AT) {
            notifyAll();
        }
        return true;
    }

    private void startSender() {
        if (sender == null) {
            sender = Thread.ofPlatform().daemon().name("chancery-reports").start(this::run);
        }
    }

    /** Allows no more hits, and waits a few seconds for the closing report. */
    void exit() {
        Thread running;
        synchronized (this) {
            isExiting = true;
            running = sender;
            notifyAll();
        }
        try {
            if (running != null) {
                running.join(MAX_DELAY_MS);
            }
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
    }

    private void run() {
        var hook = new Thread(this::exit);
        try {
            Runtime.getRuntime().addShutdownHook(hook);
            while (sendQueued()) {}
            Runtime.getRuntime().removeShutdownHook(hook);
        } catch (IllegalStateException | InterruptedException _) {
            // The JVM or the application is shutting down.
            synchronized (this) {
                isExiting = true;
                notifyAll();
            }
        }
    }

    /** Sends the next report, in as many parts as it needs. Returns false once reporting has closed. */
    private boolean sendQueued() throws InterruptedException {
        Map<Call, Count> calls;
        boolean isClosing;
        synchronized (this) {
            calls = queued;
            queued = new HashMap<>();
            sendingAge = queuedAge;
            queuedAge = null;
            isClosing = isExiting || idle.millis() > IDLE_MS;
            if (isClosing) {
                isRefused = false;
                opening = promise = null;
            }
        }
        List<Part> parts = split(calls);
        var sent = new Stopwatch();
        boolean isDelivered = false;
        for (int part = 1; part <= parts.size(); part++) {
            isDelivered = deliver(parts.get(part - 1), !isClosing || part < parts.size());
        }
        synchronized (this) {
            sendingAge = null;
            if (isDelivered && !isClosing) {
                isRefused = false;
                opening = null;
                promise = sent;
            }
            notifyAll();
            if (isClosing && queued.isEmpty() && (isDelivered || idle.millis() > GIVE_UP_MS)) {
                sender = null;
                return false;
            }
            if (isDelivered && isPromised() && !isExiting && queued.size() < SEND_EARLY_AT) {
                wait(INTERVAL_MS);
            }
            return true;
        }
    }

    /** There is at least one part. */
    private static List<Part> split(Map<Call, Count> calls) {
        var parts = new ArrayList<Part>();
        var part = new ArrayList<String>();
        long bytes = 0, total = 0;
        for (var entry : calls.entrySet()) {
            Count count = entry.getValue();
            String json = entry.getKey().toJson(Map.of("outcome", "accepted", "count", count.calls, "time_ms", count.firstMs));
            int size = json.getBytes(UTF_8).length + 1;
            if (bytes + size > MAX_BYTES) {
                parts.add(new Part(String.join(",", part), total));
                part.clear();
                bytes = total = 0;
            }
            part.add(json);
            bytes += size;
            total += count.calls;
        }
        parts.add(new Part(String.join(",", part), total));
        return parts;
    }

    /**
     * Repeats a report until a node has it or refuses it. An empty report gets only one attempt, because a node
     * remembers that it failed to store the promise.
     */
    private boolean deliver(Part part, boolean open) throws InterruptedException {
        String tokens = part.tokens();
        String number = JSONObjectUtils.toJSONString(Map.of("process", process, "sequence", ++sequence, "open", open));
        do {
            try {
                node.accept("{\"tokens\":[" + tokens + "],\"dropped\":" + dropped + ",\"number\":" + number + "}",
                        tokens.isEmpty() ? Duration.ZERO : Nodes.ATTEMPT);
                dropped = 0;
                return true;
            } catch (ChanceryException error) {
                LOG.log(error.kind() == ChanceryException.Kind.UNAVAILABLE ? System.Logger.Level.DEBUG : System.Logger.Level.WARNING,
                        "cannot report calls: " + error.getMessage());
                if (error.kind() != ChanceryException.Kind.UNAVAILABLE) {
                    noteRefusal();
                }
                Thread.sleep(Nodes.pauseAfter(error));
                if (error.kind() == ChanceryException.Kind.REFUSED) {
                    // The cluster may never take this report, which must not hold up later ones.
                    dropped += part.calls();
                    return false;
                }
            }
        } while (!tokens.isEmpty());
        return false;
    }

    /** Leaves the recording of calls to the nodes, until they take a report again. */
    private synchronized void noteRefusal() {
        promise = null;
        isRefused = true;
        notifyAll();
    }
}
