package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Plays the node for a reporter. */
@Timeout(300)
class ReporterTest {
    private record Report(String json, CompletableFuture<Boolean> isTaken) {
        Object number(String name) {
            return ((Map<?, ?>) Answer.parse(json.getBytes(UTF_8)).get("number")).get(name);
        }

        long calls() {
            var tokens = (List<?>) Answer.parse(json.getBytes(UTF_8)).get("tokens");
            return tokens.stream().flatMap(it -> ((List<?>) ((Map<?, ?>) it).get("calls")).stream()).mapToLong(it -> Reply.number((Map<?, ?>) it, "count")).sum();
        }
    }

    private final BlockingQueue<Report> reports = new LinkedBlockingQueue<>();
    private final Reporter reporter = new Reporter((json, _) -> {
        var report = new Report(json, new CompletableFuture<>());
        reports.add(report);
        if (!report.isTaken().join()) {
            throw new ChanceryException(ChanceryException.Kind.UNAVAILABLE, "", "lost");
        }
    });

    private boolean hit(int token) {
        return reporter.recordIf(new Reporter.Call("https://ledger.example", "token " + token, "GET", "zählen"), () -> true);
    }

    @Test
    void aMissWaitsForTheReportsToOpen() throws Exception {
        var isTaken = CompletableFuture.supplyAsync(reporter::takesMiss, Thread::startVirtualThread);
        reports.take().isTaken().complete(false);
        Report opening = reports.take();
        assertFalse(isTaken.isDone());
        opening.isTaken().complete(true);
        assertTrue(isTaken.get());
        Thread exit = Thread.startVirtualThread(reporter::exit);
        for (boolean isOpen = true; isOpen; ) {
            Report report = reports.take();
            isOpen = (Boolean) report.number("open");
            report.isTaken().complete(true);
        }
        exit.join();
        assertFalse(reporter.takesMiss());
    }

    @Test
    void aMissIsLeftToTheNodesIfTheyRefuseReports() {
        var isRefusing = new AtomicBoolean(true);
        var refused = new Reporter((_, _) -> {
            if (isRefusing.get()) {
                throw new ChanceryException(ChanceryException.Kind.REFUSED, "", "refused");
            }
        });
        assertFalse(refused.takesMiss());
        isRefusing.set(false);
        refused.exit();
    }

    @Test
    void hitsNeedAnOpenReportAndAreAllDeliveredBeforeTheClosingOne() throws Exception {
        assertFalse(hit(0));
        reports.take().isTaken().complete(false);
        Report opening = reports.take();
        assertEquals(List.of(2L, true, 0L), List.of(opening.number("sequence"), opening.number("open"), opening.calls()));
        assertFalse(hit(0));
        opening.isTaken().complete(true);
        TestNode.until(() -> hit(0));

        // The node takes no report for now, so the queue fills.
        long hits = 1;
        while (hit((int) hits / 2)) {
            hits++;
            assertTrue(hits < 5 * Reporter.MAX_QUEUED, "hits continue although reports have backed up");
        }
        Thread exit = Thread.startVirtualThread(reporter::exit);
        long reported = 0, sequence = 2;
        boolean hasLostOne = false;
        for (boolean isOpen = true; isOpen; ) {
            Report report = reports.take();
            if (!hasLostOne && report.calls() > 0) {
                hasLostOne = report.isTaken().complete(false);
                String lost = report.json();
                report = reports.take();
                assertEquals(lost, report.json());
            }
            assertEquals(++sequence, report.number("sequence"));
            assertTrue(report.json().getBytes(UTF_8).length <= 64 * 1024);
            reported += report.calls();
            isOpen = (Boolean) report.number("open");
            report.isTaken().complete(true);
        }
        exit.join();
        assertEquals(hits, reported);
        assertFalse(hit(0));
    }
}
