package chancery;

import chancery.ChanceryException.Kind;
import java.io.File;
import java.io.IOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import okhttp3.Call;
import okhttp3.ConnectionPool;
import okhttp3.HttpUrl;
import okhttp3.OkHttpClient;
import okhttp3.Protocol;
import okhttp3.Request;
import okhttp3.Response;

/**
 * Sends requests to a cluster's nodes, and fails over between them.
 *
 * <p>It uses OkHttp, because the JDK's client tries only the first address of a name. That client's timeouts
 * also end with a response's headers, and include the time that a cold JVM spends on loading classes.
 */
final class Nodes {
    static final Duration FAILOVER = Duration.ofSeconds(10);
    /** How long a node may be silent. */
    static final Duration ATTEMPT = Duration.ofSeconds(2);
    /** Nodes block a client that they refuse often. */
    static final Duration PAUSE_AFTER_REFUSAL = Duration.ofSeconds(2);
    private static final long RECONNECT_NANOS = 500_000_000;
    private static final int MAX_IDLE_CONNECTIONS = 200;

    private final List<String> urls;
    private final Supplier<Pem.Tls> tls;
    /** The files that {@code tls} reads. */
    private final List<File> files;
    private volatile int current;
    private OkHttpClient client;
    private List<Long> versions;
    private long connectedAt;

    Nodes(List<String> urls, Supplier<Pem.Tls> tls, List<File> files) {
        if (urls.isEmpty() || !urls.stream().allMatch(it -> it.matches("https://[^/?#@\\s]+(/[^?#\\s]*)?") && HttpUrl.parse(it) != null)) {
            throw new IllegalArgumentException("the cluster's URLs (CHANCERY_URL) must be like https://HOST:PORT");
        }
        this.urls = urls.stream().map(it -> it.replaceFirst("/$", "")).toList();
        this.tls = tls;
        this.files = files;
        client(false);
    }

    /**
     * Tries the nodes in turn, and returns the first response with a status below 500. {@code prepare}
     * completes each attempt's request.
     */
    Answer call(String path, Duration within, UnaryOperator<Request.Builder> prepare) {
        long deadline = System.nanoTime() + within.toNanos();
        try {
            for (int failures = 0, pauseMs = 50; !Thread.interrupted(); ) {
                int node = current;
                String why;
                try {
                    Request request = prepare.apply(new Request.Builder().url(urls.get(node) + path)).build();
                    Answer answer = send(client(failures > 0 && urls.size() == 1).newCall(request), deadline);
                    if (answer.status() < 500) {
                        return answer;
                    }
                    why = answer.description();
                } catch (IOException | IllegalArgumentException error) {
                    // Retry after IllegalArgumentException too, because a credential's file may be in the
                    // middle of an update.
                    why = error.toString();
                }
                if (current == node) {
                    current = (node + 1) % urls.size();
                }
                if (System.nanoTime() - deadline >= 0) {
                    throw new ChanceryException(Kind.UNAVAILABLE, "", "no node answered (" + urls.get(node) + ": " + why + ")");
                }
                if (++failures % urls.size() == 0) {
                    Thread.sleep(ThreadLocalRandom.current().nextInt(pauseMs / 2, pauseMs));
                    pauseMs = Math.min(2 * pauseMs, 500);
                }
            }
            throw new InterruptedException();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new ChanceryException(Kind.UNAVAILABLE, "", "interrupted while waiting for a node");
        }
    }

    /** How long a background thread waits before its next request. */
    static Duration pauseAfter(ChanceryException error) {
        return error.kind() == Kind.UNAVAILABLE ? Duration.ofMillis(250) : PAUSE_AFTER_REFUSAL;
    }

    private static Answer send(Call call, long deadline) throws IOException {
        call.timeout().timeout(Math.max(deadline - System.nanoTime(), ATTEMPT.toNanos()), TimeUnit.NANOSECONDS);
        try (Response response = call.execute()) {
            return new Answer(response.code(), Answer.parse(response.body().bytes()), response.header("DPoP-Nonce", ""));
        }
    }

    /**
     * Returns the HTTP client, which is rebuilt when a TLS file changes. {@code reconnect} closes its idle
     * connections, at a limited rate, because a load balancer chooses another node only for a new connection.
     */
    private synchronized OkHttpClient client(boolean reconnect) {
        var latest = files.stream().flatMap(it -> List.of(it.lastModified(), it.length()).stream()).toList();
        if (!latest.equals(versions)) {
            Pem.Tls settings = tls.get();
            client = new OkHttpClient.Builder()
                    .sslSocketFactory(settings.context().getSocketFactory(), settings.trust())
                    .protocols(List.of(Protocol.HTTP_1_1))
                    .followRedirects(false)
                    .dns(Nodes::shuffledAddresses)
                    .connectionPool(new ConnectionPool(MAX_IDLE_CONNECTIONS, 1, TimeUnit.MINUTES))
                    .connectTimeout(ATTEMPT).readTimeout(ATTEMPT).writeTimeout(ATTEMPT)
                    .build();
            versions = latest;
            connectedAt = System.nanoTime();
        } else if (reconnect && System.nanoTime() - connectedAt > RECONNECT_NANOS) {
            client.connectionPool().evictAll();
            connectedAt = System.nanoTime();
        }
        return client;
    }

    /** In a fixed order, a first address that accepts connections but does not serve would get every attempt. */
    private static List<InetAddress> shuffledAddresses(String host) throws UnknownHostException {
        var addresses = new ArrayList<>(List.of(InetAddress.getAllByName(host)));
        Collections.shuffle(addresses);
        return addresses;
    }

    @Override
    public String toString() {
        return String.join(", ", urls);
    }
}
