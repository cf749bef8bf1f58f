package chancery;

import static chancery.TestNode.until;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Tests the check without a framework, and reuse, against a real node. */
@Timeout(300)
class VerifierIT {
    private static final String LEDGER = "https://ledger.example";
    @TempDir static Path home;
    private static TestNode node;
    private static Cluster cluster;
    private static Verifier verifier;
    private static TokenSource tokens;

    @BeforeAll
    static void start() throws Exception {
        node = TestNode.start(home);
        node.addService("ledger", LEDGER);
        tokens = new TokenSource(node.addAgent("billing", LEDGER + " read write bearer"), LEDGER, "read");
        cluster = node.as("ledger").withReuse();
        verifier = new Verifier(cluster, LEDGER, "read");
    }

    @AfterAll
    static void stop() throws Exception {
        cluster.reuse.reporter.exit();
        node.stop();
    }

    private static IncomingCall get(Map<String, String> headers) {
        return IncomingCall.of("GET", "/balance?page=2", name -> headers.containsKey(name) ? List.of(headers.get(name)) : null);
    }

    private static IncomingCall get(TokenSource source) {
        return get(source.headers("GET", URI.create(LEDGER + "/balance")));
    }

    /** Makes calls until one is a hit, and returns its caller. */
    private static Caller hit(Verifier verifier, Supplier<IncomingCall> calls) throws Exception {
        var last = new Caller[1];
        until(() -> {
            long hits = cluster.reuseStats().hits();
            last[0] = assertInstanceOf(Caller.class, verifier.verify(calls.get()));
            return cluster.reuseStats().hits() > hits;
        });
        return last[0];
    }

    private static int status(Verdict verdict) {
        return verdict instanceof Refusal refusal ? refusal.status() : 200;
    }

    private static String answer(String method, String path, Map<String, List<String>> headers) {
        var verifier = new Verifier(cluster, LEDGER, "read");
        return switch (verifier.verify(IncomingCall.of(method, path, headers::get))) {
            case Caller caller -> "42 for " + caller.getName();
            case Refusal refusal -> refusal.status() + " " + refusal.headers() + " " + refusal.body();
        };
    }

    @Test
    void aVerdictIsTheCallerOrACompleteResponse() {
        assertEquals("42 for spiffe://dev.internal/billing", answer("GET", "/", Map.of("Authorization", List.of("bearer  " + tokens.bearer().token()))));
        String refusal = answer("GET", "/", Map.of());
        assertTrue(refusal.matches("(?i)401 .*application/json.*www-authenticate=Bearer.*\"error_description\".*"), refusal);
        assertEquals(400, status(verifier.verifyAsync(IncomingCall.bearer("x".repeat(100_000))).join()));
    }

    @Test
    void aStopEndsHitsAndRunningWorkButNotThoseOfOtherAgents() throws Exception {
        TokenSource doomed = new TokenSource(node.addAgent("doomed", LEDGER + " read bearer"), LEDGER).bearer(), spared = tokens.bearer();
        IncomingCall call = get(doomed);
        Caller running = hit(verifier, () -> call), other = hit(verifier, () -> get(spared));
        Process stop = node.command("stop doomed").start();
        // Hits keep the lease alive, so the stop must arrive as a changed tag.
        until(() -> status(verifier.verify(get(spared))) == 200 && !stop.isAlive());
        assertEquals(0, stop.exitValue());
        assertEquals(401, status(verifier.verify(call)));
        assertEquals(ChanceryException.Kind.STOPPED, assertThrows(ChanceryException.class, running::check).kind());
        other.check();
    }

    @Test
    void aVerdictServesOnlyItsOwnQuestionAndCannotBeChanged() throws Exception {
        IncomingCall call = get(tokens.bearer());
        Caller caller = hit(verifier, () -> call);
        assertEquals(403, status(new Verifier(cluster, LEDGER, "write").verify(call)));
        assertThrows(UnsupportedOperationException.class, () -> caller.claims().remove("sub"));
        assertThrows(UnsupportedOperationException.class, () -> ((List<?>) caller.claims().get("own")).clear());
    }

    @Test
    void aProofThatNoNodeHasSeenIsStillSingleUse() throws Exception {
        IncomingCall call = hit(verifier, () -> get(tokens)).call;
        assertEquals("invalid_dpop_proof", assertInstanceOf(Refusal.class, verifier.verify(call)).error());
        assertEquals(401, status(verifier.verify(IncomingCall.bearer(call.token))));
        assertEquals(401, status(verifier.verify(get(tokens.headers("PUT", URI.create(LEDGER + "/balance"))))));
    }

    @Test
    void toolLimitsAreCheckedByANodeOrInTheHandler() throws Exception {
        IncomingCall limited = get(tokens.bearer().withTools("pay.send(amount<=50,!force)", "search"));
        Verifier handlersCheck = verifier.withToolChecksInHandlers();
        Caller caller = hit(handlersCheck, () -> limited);
        assertEquals(403, status(verifier.verify(limited)));
        assertEquals(403, status(verifier.verifyAgain(caller)));
        assertEquals(200, status(verifier.verify(limited.withTool("pay.send", Map.of("amount", 50)))));
        assertEquals(403, status(verifier.verify(limited.withTool("pay.send", Map.of("amount", 51)))));
        assertEquals(403, status(handlersCheck.verify(limited.withTool("pay.send", Map.of("amount", 1, "force", true)))));
        assertEquals(200, status(verifier.verify(get(tokens.bearer()).withTool("upload", Map.of("text", "x".repeat(100_000))))));

        caller.checkTool("pay.send", Map.of("amount", 50));
        caller.checkTool("search", Map.of());
        for (Object amount : List.of(50.5, Double.NaN, "5")) {
            var error = assertThrows(ChanceryException.class, () -> caller.checkTool("pay.send", Map.of("amount", amount)));
            assertEquals(403, Refusal.of(error).orElseThrow().status());
        }
    }

    @Test
    void anExchangeNarrowsATokenForTheNextAgent() throws Exception {
        Cluster planner = node.addAgent("planner", LEDGER + " read bearer"), payer = node.addAgent("payer", LEDGER + " read bearer");
        String received = tokens.bearer().mayAct("planner").token();
        var tokens = new TokenSource(planner, LEDGER, "read").bearer();
        String narrow = tokens.onBehalfOf(received).withTools("pay.send(amount<=50)").mayAct("payer").token();
        IncomingCall call = get(new TokenSource(payer, LEDGER, "read").bearer().onBehalfOf(narrow));
        Caller caller = assertInstanceOf(Caller.class, verifier.verify(call.withTool("pay.send", Map.of("amount", 50))));
        assertEquals(List.of("spiffe://dev.internal/payer", "spiffe://dev.internal/planner"), caller.actors());
        assertEquals(403, status(verifier.verify(call.withTool("pay.send", Map.of("amount", 51)))));
    }

    /** Makes calls until ten were hits, prints their total, and returns from {@code main}. */
    static final class ShortLivedService {
        public static void main(String[] arguments) {
            Cluster cluster = Cluster.fromProfile(arguments[0]).withReuse();
            var verifier = new Verifier(cluster, LEDGER, "read");
            while (cluster.reuseStats().hits() < 10) {
                ((Caller) verifier.verify(IncomingCall.bearer(arguments[1]))).check();
            }
            System.out.print(cluster.reuseStats().hits() + cluster.reuseStats().misses());
        }
    }

    /**
     * Users of other SDKs report background threads that keep a JVM alive, events that are lost at exit, and
     * libraries that fail without a framework that is meant to be optional.
     */
    @Test
    void aProcessWithoutFrameworksExitsAndLeavesEachCallInTheLogOnce() throws Exception {
        String token = tokens.bearer().token();
        String classPath = Arrays.stream(TestNode.classPath().split(":"))
                .filter(it -> !it.matches(".*/(jakarta|springframework|grpc|tomcat)/.*")).collect(Collectors.joining(":"));
        Process service = TestNode.java("-XX:TieredStopAtLevel=1", "-cp", classPath, ShortLivedService.class.getName(), home.resolve("ledger").toString(), token);
        long calls = Long.parseLong(new String(service.getInputStream().readAllBytes()));
        assertEquals(0, service.waitFor());
        until(() -> node.recordedCalls(token) >= calls);
        assertEquals(calls, node.recordedCalls(token));
    }
}
