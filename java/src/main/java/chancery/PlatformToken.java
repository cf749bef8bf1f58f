package chancery;

import chancery.ChanceryException.Kind;
import java.time.Duration;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;

/**
 * Caches the identity provider's token that the program's supplier returns. Reusing the token avoids Raft
 * writes, because a node enrols a new instance for each token that it has not seen before.
 */
final class PlatformToken {
    private static final long ABANDON_MS = 30_000;
    private static final long RENEW_MS = 60_000;

    private final Supplier<String> supplier;
    private Call latest;

    PlatformToken(Supplier<String> supplier) {
        this.supplier = supplier;
    }

    /**
     * Returns the cached token or a new one. To replace a token that a node refused, pass a {@link
     * System#nanoTime} value as {@code notBefore}: a token requested before that time is not reused.
     * Otherwise pass null.
     */
    String get(Long notBefore, Duration within) {
        String failure = "returned no token";
        try {
            String token = call(notBefore).result.get(within.toMillis(), TimeUnit.MILLISECONDS);
            if (!token.isEmpty()) {
                return token;
            }
        } catch (ExecutionException error) {
            failure = "threw " + error.getCause().toString().replaceAll("eyJ[\\w.-]+", "...");
        } catch (TimeoutException error) {
            failure = "did not return in time";
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            failure = "had not returned when this thread was interrupted";
        }
        throw new ChanceryException(Kind.UNAVAILABLE, "", "the supplier of the platform's token " + failure);
    }

    /**
     * Returns the latest call to the supplier, or starts a new one if that is too old. Each call runs in its
     * own thread, so that callers can time out if the supplier hangs.
     */
    private synchronized Call call(Long notBefore) {
        if (latest == null || notBefore != null && latest.began - notBefore < 0 || System.currentTimeMillis() >= latest.keepUntil) {
            latest = new Call();
            var thread = new Thread(latest.result, "chancery-platform-token");
            thread.setDaemon(true);
            thread.start();
        }
        return latest;
    }

    private final class Call {
        final long began = System.nanoTime();
        final FutureTask<String> result = new FutureTask<>(this::run);
        volatile long keepUntil = System.currentTimeMillis() + ABANDON_MS;

        private String run() {
            long expiry = 0;
            try {
                String token = supplier.get();
                token = token == null ? "" : token.strip();
                expiry = Jose.claimsOf(token).get("exp") instanceof Number seconds ? 1000 * seconds.longValue() : 0;
                return token;
            } finally {
                keepUntil = Math.max(expiry - RENEW_MS, (System.currentTimeMillis() + expiry) / 2);
            }
        }
    }
}
