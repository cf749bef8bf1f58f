package chancery;

import chancery.ChanceryException.Kind;
import java.io.File;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import javax.net.ssl.SSLContext;

/** Sends requests to a cluster's nodes, and fails over between them. */
final class Nodes {
    static final Duration FAILOVER = Duration.ofSeconds(10);
    static final Duration ATTEMPT = Duration.ofSeconds(2);
    private static final long RECONNECT_NANOS = 500_000_000;

    private final List<String> urls;
    private final Supplier<SSLContext> tls;
    /** The files that {@code tls} reads. */
    private final List<File> files;
    private volatile int current;
    private HttpClient client;
    private List<Long> versions;
    private long connectedAt;

    Nodes(List<String> urls, Supplier<SSLContext> tls, List<File> files) {
        if (urls.isEmpty() || !urls.stream().allMatch(it -> it.matches("https://[^/?#@\\s]+(/[^?#\\s]*)?"))) {
            throw new IllegalArgumentException("the cluster's URLs (CHANCERY_URL) must be like https://HOST:PORT");
        }
        this.urls = urls.stream().map(it -> URI.create(it.replaceFirst("/$", "")).toString()).toList();
        this.tls = tls;
        this.files = files;
        client(false);
    }

    /**
     * Tries the nodes in turn, and returns the first response with a status below 500. {@code prepare}
     * completes each attempt's request.
     */
    Answer call(String path, Duration within, UnaryOperator<HttpRequest.Builder> prepare) {
        long deadline = System.nanoTime() + within.toNanos();
        try {
            for (int failures = 0, pauseMs = 50; ; ) {
                int node = current;
                String why;
                try {
                    var request = prepare.apply(HttpRequest.newBuilder(URI.create(urls.get(node) + path)).timeout(ATTEMPT));
                    var response = client(failures > 0 && urls.size() == 1).send(request.build(), BodyHandlers.ofString());
                    String nonce = response.headers().firstValue("DPoP-Nonce").orElse("");
                    var answer = new Answer(response.statusCode(), Answer.parse(response.body()), nonce);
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
                if (System.nanoTime() - deadline > 0) {
                    throw new ChanceryException(Kind.UNAVAILABLE, "", "no node answered (" + urls.get(node) + ": " + why + ")");
                }
                if (++failures % urls.size() == 0) {
                    Thread.sleep(ThreadLocalRandom.current().nextInt(pauseMs / 2, pauseMs));
                    pauseMs = Math.min(2 * pauseMs, 500);
                }
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new ChanceryException(Kind.UNAVAILABLE, "", "interrupted while waiting for a node");
        }
    }

    /**
     * Returns the HTTP client, which is rebuilt when a TLS file changes. {@code reconnect} also rebuilds it,
     * at a limited rate, because a load balancer chooses another node only for a new connection.
     */
    private synchronized HttpClient client(boolean reconnect) {
        var latest = files.stream().flatMap(it -> List.of(it.lastModified(), it.length()).stream()).toList();
        if (!latest.equals(versions) || reconnect && System.nanoTime() - connectedAt > RECONNECT_NANOS) {
            var builder = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).connectTimeout(ATTEMPT);
            client = builder.sslContext(tls.get()).build();
            versions = latest;
            connectedAt = System.nanoTime();
        }
        return client;
    }

    @Override
    public String toString() {
        return String.join(", ", urls);
    }
}
