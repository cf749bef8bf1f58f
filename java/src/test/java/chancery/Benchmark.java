package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.net.InetAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyPairGenerator;
import java.security.Signature;
import java.security.spec.ECGenParameterSpec;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * Measures a Tomcat service's CPU time for a call, including its background threads: {@code java/check.sh DIR
 * benchmark}. That script puts the sources of 0.12.0 into the directory {@code released}.
 */
class Benchmark {
    static final String LEDGER = "https://ledger.example";
    private static final int TOKENS = 10_000, ROUNDS = 5, CONNECTIONS = 8;
    /** After this long, a service has reported its hits and stopped renewing its lease. */
    private static final long SETTLE_MS = 2200;

    private final Map<String, List<Double>> microseconds = new LinkedHashMap<>();

    private record Connection(Socket socket, BufferedReader responses) {
        static Connection to(int port) throws IOException {
            var socket = new Socket(InetAddress.getLoopbackAddress(), port);
            return new Connection(socket, new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8)));
        }

        String get(String path, String headers) throws IOException {
            socket.getOutputStream().write(("GET " + path + " HTTP/1.1\r\nHost: ledger.example\r\n" + headers + "\r\n").getBytes(UTF_8));
            String status = responses.readLine();
            assertTrue(status.startsWith("HTTP/1.1 200"), status);
            while (!responses.readLine().isEmpty()) {}
            return responses.readLine();
        }
    }

    private final class Service implements AutoCloseable {
        private final Process process;
        private final List<Connection> connections = new ArrayList<>();
        private Runnable pending = () -> {};
        private Stopwatch idle = new Stopwatch();

        Service(String classPath, Path profile) throws IOException {
            process = TestNode.java("-Xmx512m", "-cp", classPath, BenchmarkService.class.getName(), profile.toString());
            int port = Integer.parseInt(process.inputReader().readLine());
            while (connections.size() < CONNECTIONS) {
                connections.add(Connection.to(port));
            }
        }

        String get(String path) throws IOException {
            return connections.getFirst().get(path, "");
        }

        void call(String path, int calls, Supplier<String> headers) throws Exception {
            concurrently(calls, (connection, _) -> assertEquals("42", connections.get(connection).get(path, headers.get())));
            idle = new Stopwatch();
        }

        /** The result is noted by {@link #settle}, so that it includes the background work. */
        void measure(String name, String path, int calls, Supplier<String> headers) throws Exception {
            long before = cpuNanos();
            call(path, calls, headers);
            pending = () -> note(name, cpuNanos() - before, calls);
        }

        void settle(long ms) throws InterruptedException {
            Thread.sleep(Math.max(ms - idle.millis(), 0));
            pending.run();
            pending = () -> {};
        }

        private long cpuNanos() {
            return process.info().totalCpuDuration().orElseThrow().toNanos();
        }

        @Override
        public void close() throws IOException {
            process.getOutputStream().close();
        }
    }

    private interface Step {
        void run(int connection, int number) throws IOException;
    }

    private static void concurrently(int steps, Step step) throws Exception {
        var next = new AtomicInteger();
        try (var threads = Executors.newFixedThreadPool(CONNECTIONS)) {
            for (var done : IntStream.range(0, CONNECTIONS).mapToObj(connection -> threads.submit(() -> {
                for (int number; (number = next.getAndIncrement()) < steps; ) {
                    step.run(connection, number);
                }
                return null;
            })).toList()) {
                done.get();
            }
        }
    }

    private void note(String name, long nanos, int calls) {
        microseconds.computeIfAbsent(name, _ -> new ArrayList<>()).add(nanos / 1000.0 / calls);
    }

    private double median(String name) {
        return microseconds.get(name).stream().sorted().toList().get(ROUNDS / 2);
    }

    /** Supplies the headers for the first {@code count} tokens in turn. */
    private static Supplier<String> cycle(List<String> tokens, int count, boolean hasProof) {
        var next = new AtomicInteger();
        return () -> {
            String token = tokens.get(next.getAndIncrement() % count);
            return hasProof ? "Authorization: DPoP " + token + "\r\nDPoP: " + Jose.proof("GET", LEDGER + "/", token, "") + "\r\n"
                    : "Authorization: Bearer " + token + "\r\n";
        };
    }

    private static List<String> mint(Supplier<TokenSource> sources) throws Exception {
        var tokens = new String[TOKENS];
        concurrently(TOKENS, (_, number) -> tokens[number] = sources.get().token());
        return List.of(tokens);
    }

    private static String compileRelease(Path into) throws IOException {
        try (Stream<Path> files = Files.walk(Path.of("released"))) {
            var options = Stream.of("-nowarn", "-proc:none", "-cp", TestNode.classPath(), "-d", into.toString());
            var arguments = Stream.concat(options, files.map(Path::toString).filter(it -> it.endsWith(".java")));
            assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, arguments.toArray(String[]::new)));
        }
        return into + ":" + TestNode.classPath();
    }

    private void measureSignature() throws Exception {
        var generator = KeyPairGenerator.getInstance("EC");
        generator.initialize(new ECGenParameterSpec("secp256r1"));
        var key = generator.generateKeyPair();
        var signature = Signature.getInstance("SHA256withECDSAinP1363Format");
        signature.initSign(key.getPrivate());
        byte[] signed = signature.sign();
        long before = ManagementFactory.getThreadMXBean().getCurrentThreadCpuTime();
        for (int check = 0; check < 500; check++) {
            signature.initVerify(key.getPublic());
            assertTrue(signature.verify(signed));
        }
        note("bare signature check", ManagementFactory.getThreadMXBean().getCurrentThreadCpuTime() - before, 500);
    }

    @Test
    void run(@TempDir Path home) throws Exception {
        TestNode node = TestNode.start(home);
        Path profile = home.resolve("ledger");
        try {
            node.addService("ledger", LEDGER);
            node.chancery("audience put " + LEDGER + " --ttl 15m");
            Cluster billing = node.addAgent("billing", LEDGER + " read bearer");
            List<String> bound = mint(() -> new TokenSource(billing, LEDGER)), bearer = mint(() -> new TokenSource(billing, LEDGER).bearer());
            try (var released = new Service(compileRelease(home.resolve("released")), profile);
                    var cold = new Service(TestNode.classPath(), profile); var warm = new Service(TestNode.classPath(), profile)) {
                compare(released, cold, warm, bearer, bound);
            }
        } finally {
            node.stop();
        }
    }

    private void compare(Service released, Service cold, Service warm, List<String> bearer, List<String> bound) throws Exception {
        Map<Integer, Supplier<String>> bearers = Map.of(10, cycle(bearer, 10, false), TOKENS, cycle(bearer, TOKENS, false));
        Map<Integer, Supplier<String>> proofs = Map.of(10, cycle(bound, 10, true), TOKENS, cycle(bound, TOKENS, true));
        released.call("/", TOKENS, bearers.get(TOKENS));
        cold.get("/reuse");
        cold.call("/", TOKENS, bearers.get(TOKENS));
        warm.get("/reuse");
        warm.call("/", 10, bearers.get(10));
        long emptyBytes = Long.parseLong(warm.get("/heap"));
        warm.call("/", TOKENS, proofs.get(TOKENS));
        warm.call("/", TOKENS, bearers.get(TOKENS));
        long fullBytes = Long.parseLong(warm.get("/heap")), misses = Long.parseLong(warm.get("/misses"));
        warm.call("/", TOKENS, bearers.get(TOKENS));
        for (int round = -1; round < ROUNDS; round++) {
            if (round == 0) {
                microseconds.clear();
            }
            for (int count : List.of(10, TOKENS)) {
                warm.measure("known bearer token of " + count, "/", 6000, bearers.get(count));
                released.measure("0.12.0, token of " + count, "/", 2000, bearers.get(count));
                released.settle(0);
                released.measure("unprotected, token of " + count, "/open", 6000, bearers.get(count));
                released.settle(0);
                warm.settle(SETTLE_MS);
                warm.measure("known DPoP token of " + count, "/", 600, proofs.get(count));
                if (count == TOKENS) {
                    cold.get("/reuse");
                    cold.measure("first use", "/", 4000, bearers.get(count));
                    cold.settle(0);
                } else {
                    measureSignature();
                }
                warm.settle(SETTLE_MS);
            }
        }
        microseconds.forEach((name, all) -> System.out.printf("%-30s %6.0f us  %s%n", name, median(name), all.stream().map(Math::round).toList()));
        for (int count : List.of(10, TOKENS)) {
            double open = median("unprotected, token of " + count), direct = median("0.12.0, token of " + count) - open;
            System.out.printf("%d tokens: bearer %.2f of 0.12.0 (target 0.15); DPoP adds %.0f us (target %.0f)%n", count,
                    (median("known bearer token of " + count) - open) / direct, median("known DPoP token of " + count) - open,
                    0.15 * direct + 1.5 * median("bare signature check"));
        }
        double open = median("unprotected, token of " + TOKENS);
        System.out.printf("first use: %.2f of 0.12.0 (target 1.1)%n", (median("first use") - open) / (median("0.12.0, token of " + TOKENS) - open));
        System.out.printf("%d verdicts: %.1f MB (target 30)%n", 2 * TOKENS, (fullBytes - emptyBytes) / 1e6);
        System.out.printf("misses among the known tokens: %d%n", Long.parseLong(warm.get("/misses")) - misses);
    }
}
