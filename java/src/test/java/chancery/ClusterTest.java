package chancery;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import chancery.AcceptedProofs.Outcome;
import com.nimbusds.jose.util.Base64URL;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** Tests that need no running node. The conformance suite covers the rest. */
class ClusterTest {
    private static final Cluster UNUSED = Cluster.from(Map.of("CHANCERY_URL", "https://127.0.0.1:1"), () -> "unused");

    private static String refusal(Executable action, String expected) {
        String message = assertThrows(IllegalArgumentException.class, action).getMessage();
        assertTrue(message.contains(expected), message);
        return message;
    }

    @Test
    void incompleteSettingsGiveAnErrorThatNamesTheMissingSetting(@TempDir Path profile) throws Exception {
        refusal(() -> Cluster.from(Map.of("CHANCERY_KEY", "")), "set one of");
        refusal(() -> Cluster.from(Map.of("CHANCERY_KEY", "key.pem")), "CHANCERY_CLIENT_ID");
        refusal(() -> Cluster.from(Map.of("CHANCERY_PLATFORM", "eyJh.secret.c")), "not a token");
        refusal(() -> Cluster.from(Map.of("CHANCERY_PROFILE", profile.toString())), "client.toml");
        Files.writeString(profile.resolve("client.toml"), "endpoints = 7");
        refusal(() -> Cluster.from(Map.of("CHANCERY_PROFILE", profile.toString())), "endpoints, root and identity");
        Files.write(profile.resolve("client.toml"), new byte[] {'#', (byte) 0xfc});
        refusal(() -> Cluster.from(Map.of("CHANCERY_PROFILE", profile.toString())), "save it as UTF-8");
        for (String url : List.of("", "http://node:7411", "node:7411", "https://user:secret@node")) {
            refusal(() -> Cluster.from(Map.of("CHANCERY_URL", url), () -> ""), "https://HOST:PORT");
        }
    }

    @Test
    void anEmptyRootNeverMeansTheSystemsRoots(@TempDir Path directory) throws Exception {
        for (String text : List.of("", "\ufeff\r\n", "# Zürich")) {
            String root = Files.writeString(directory.resolve("root.pem"), text).toString();
            refusal(() -> Cluster.from(Map.of("CHANCERY_URL", "https://127.0.0.1:1", "CHANCERY_ROOT", root), () -> ""), "has no certificate");
        }
        String access = Files.writeString(directory.resolve("cluster.toml"), "endpoints = ['127.0.0.1:1']\nroot = ''").toString();
        refusal(() -> Cluster.from(Map.of("CHANCERY_PLATFORM", access), () -> ""), "the root certificate");
    }

    @Test
    void acceptedProofsAreBoundedAndKeptUntilTheyExpire() {
        var proofs = new AcceptedProofs(1, 0);
        long id = 7, later = AcceptedProofs.GENERATION_NANOS + 1;
        assertEquals(Outcome.NEW, proofs.add(id, 0));
        assertEquals(Outcome.REPLAYED, proofs.add(id, 0));
        assertEquals(Outcome.FULL, proofs.add(id + 1, 0));
        assertEquals(Outcome.REPLAYED, proofs.add(id, later));
        assertEquals(Outcome.NEW, proofs.add(id, 2 * later));

        var many = new AcceptedProofs(1000, 0);
        new Random(1).longs(1000).forEach(it -> assertEquals(Outcome.NEW, many.add(it, 0)));
        new Random(1).longs(1000).forEach(it -> assertEquals(Outcome.REPLAYED, many.add(it, 0)));
    }

    @Test
    void anUnusableKeyIsNotPrinted() {
        for (String key : List.of("c2VjcmV0", "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----")) {
            var variables = Map.of("CHANCERY_KEY", key, "CHANCERY_CLIENT_ID", "billing");
            assertFalse(refusal(() -> Cluster.from(variables), "").contains("c2VjcmV0"));
        }
    }

    @Test
    void tenantAndOnBehalfOfSourcesAreCachedUpToALimit() {
        var tokens = new TokenSource(UNUSED, "https://ledger.example");
        var first = tokens.forTenant("acme").onBehalfOf("ann");
        assertSame(first, tokens.onBehalfOf("ann").forTenant("acme"));
        for (int number = 0; number < 2000; number++) {
            tokens.onBehalfOf("caller " + number);
        }
        assertNotSame(first, tokens.forTenant("acme").onBehalfOf("ann"));
        refusal(() -> tokens.forTenant(""), "tenant is empty");
        refusal(() -> tokens.onBehalfOf(null), "subject_token is empty");
        refusal(tokens::withTools, "tool is empty");
    }

    private static String expiringIn(long seconds) {
        return "eyJh." + Base64URL.encode("{\"exp\": " + (Instant.now().getEpochSecond() + seconds) + "}") + "." + UUID.randomUUID();
    }

    @Test
    void aPlatformsTokenIsReusedUntilItIsRefusedOrExpires() {
        Duration within = Duration.ofMinutes(3);
        var lasting = new PlatformToken(() -> expiringIn(3600));
        String first = lasting.get(null, within);
        assertEquals(first, lasting.get(null, within));
        long refusedAt = System.nanoTime();
        String second = lasting.get(refusedAt, within);
        assertNotEquals(first, second);
        assertEquals(second, lasting.get(refusedAt, within));
        var expired = new PlatformToken(() -> expiringIn(0));
        assertNotEquals(expired.get(null, within), expired.get(null, within));
    }

    private static void failure(Supplier<String> supplier, Duration within, String expected) {
        String message = assertThrows(ChanceryException.class, () -> new PlatformToken(supplier).get(null, within)).getMessage();
        assertTrue(message.endsWith(expected), message);
    }

    @Test
    void aFailingTokenSupplierGivesAnErrorThatNamesTheCause() {
        var released = new CompletableFuture<String>();
        failure(released::join, Duration.ZERO, "did not return in time");
        released.complete(null);
        failure(() -> null, Duration.ofMinutes(3), "returned no token");
        failure(() -> {
            throw new IllegalStateException("cannot parse " + expiringIn(0) + " here");
        }, Duration.ofMinutes(3), "cannot parse ... here");
    }

    @Test
    void aTokenGoesOnlyToItsAudiencesOrigin() {
        var tokens = new TokenSource(UNUSED, "https://ledger.example/v1");
        for (String url : List.of("http://ledger.example/v1", "https://ledger.example:8443/v1", "https://ledger.example.test/v1")) {
            refusal(() -> tokens.headers("GET", URI.create(url)), "is not sent to");
        }
        refusal(() -> new TokenSource(UNUSED, "urn:example:ledger").headers("GET", URI.create("https://a.test")), "at()");
        var following = HttpClient.newBuilder().followRedirects(HttpClient.Redirect.NORMAL).build();
        var request = HttpRequest.newBuilder(URI.create("https://ledger.example/v1")).build();
        refusal(() -> tokens.send(following, request, BodyHandlers.discarding()), "redirects");
    }
}
