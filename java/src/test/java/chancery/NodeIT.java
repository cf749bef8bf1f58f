package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import java.io.ByteArrayInputStream;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests against a real node. */
class NodeIT {
    private static final String LEDGER = "https://ledger.example";
    @TempDir static Path home;
    private static TestNode node;

    @BeforeAll
    static void start() throws Exception {
        node = TestNode.start(home);
        node.chancery("agent key billing");
        node.chancery("agent register billing --owner payments --public-key billing/identity.pub --grant", LEDGER + " read", "--grant", "http://127.0.0.1:* read");
        node.chancery("agent public-key billing/identity.pub");
    }

    @AfterAll
    static void stop() throws Exception {
        node.stop();
    }

    @Test
    void aBearerSourceNeverReturnsACertificateBoundToken() {
        var tokens = new TokenSource(node.as("billing"), LEDGER).bearer();
        var error = assertThrows(ChanceryException.class, () -> tokens.headers("GET", URI.create(LEDGER)));
        assertTrue(error.getMessage().contains("`bearer`"), error.getMessage());
    }

    @Test
    void aRequestThatGetsA401IsRetriedOnceWithANewToken() throws Exception {
        var seen = new CopyOnWriteArrayList<String>();
        var server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        server.createContext("/", exchange -> {
            seen.add(exchange.getRequestHeaders().getFirst("Authorization"));
            exchange.sendResponseHeaders(401, -1);
            exchange.close();
        });
        server.start();
        try {
            String url = "http://127.0.0.1:" + server.getAddress().getPort();
            Cluster cluster = node.as("billing");
            var tokens = new TokenSource(cluster, url, "read");
            var request = HttpRequest.newBuilder(URI.create(url)).build();
            var response = tokens.send(HttpClient.newHttpClient(), request, BodyHandlers.discarding());
            assertEquals(401, response.statusCode());
            assertEquals(2, seen.size());
            assertNotEquals(seen.get(0), seen.get(1));
            assertEquals(seen.get(1), tokens.headers("GET", request.uri()).get("Authorization"));
        } finally {
            server.stop(0);
        }
    }

    @Test
    void onlyABodyThatCanBeReadAgainIsRepeated() throws Exception {
        var sizes = new CopyOnWriteArrayList<Integer>();
        var server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        server.createContext("/", exchange -> {
            sizes.add(exchange.getRequestBody().readAllBytes().length);
            // The first response's body never arrives.
            exchange.sendResponseHeaders(sizes.size() == 1 ? 401 : 200, sizes.size() == 1 ? 9 : -1);
            exchange.getResponseBody().flush();
        });
        server.start();
        try {
            String url = "http://127.0.0.1:" + server.getAddress().getPort();
            var tokens = new TokenSource(node.as("billing"), url);
            InputStream first = new ByteArrayInputStream(new byte[3]), second = new ByteArrayInputStream(new byte[3]);
            var repeats = Map.of(
                    BodyPublishers.ofString("abc"), true,
                    BodyPublishers.ofByteArray(new byte[3]), true,
                    BodyPublishers.ofFile(Files.writeString(home.resolve("body"), "abc")), true,
                    BodyPublishers.ofInputStream(() -> first), false,
                    BodyPublishers.fromPublisher(BodyPublishers.ofInputStream(() -> second), 3), false);
            for (var body : repeats.keySet()) {
                sizes.clear();
                var request = HttpRequest.newBuilder(URI.create(url)).PUT(body).build();
                var response = tokens.send(HttpClient.newHttpClient(), request, BodyHandlers.ofInputStream());
                response.body().close();
                assertEquals(repeats.get(body) ? List.of(200, List.of(3, 3)) : List.of(401, List.of(3)), List.of(response.statusCode(), sizes));
            }
        } finally {
            server.stop(0);
        }
    }

    @Test
    void aTokenWithoutTheRequestedTenantIsNotUsed() throws Exception {
        // This server ignores the tenant, as a node before 0.12.0 does.
        String token = new TokenSource(node.as("billing"), LEDGER).current(Nodes.FAILOVER);
        byte[] answer = ("{\"issuer\": \"https://a.test\", \"expires_in\": 60, \"access_token\": \"" + token + "\"}").getBytes(UTF_8);
        node.selfSign("old");
        String key = Files.readString(home.resolve("old.key")), certificate = Files.readString(home.resolve("old.pem"));
        var server = HttpsServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
        server.setHttpsConfigurator(new HttpsConfigurator(Pem.tls(certificate, List.of(key, certificate)).context()));
        server.createContext("/", exchange -> {
            exchange.sendResponseHeaders(200, answer.length);
            exchange.getResponseBody().write(answer);
            exchange.close();
        });
        server.start();
        try {
            var variables = Map.of("CHANCERY_URL", "https://127.0.0.1:" + server.getAddress().getPort(), "CHANCERY_ROOT", certificate);
            var tokens = new TokenSource(Cluster.from(variables, () -> "a.b.c"), LEDGER);
            assertEquals(token, tokens.current(Duration.ofMinutes(3)));
            var error = assertThrows(ChanceryException.class, () -> tokens.forTenant("acme").current(Duration.ofMinutes(3)));
            assertTrue(error.getMessage().contains("not for the tenant acme"), error.getMessage());
        } finally {
            server.stop(0);
        }
    }

    @Test
    void anAgentExchangesItsCallersTokenForATokenToAnotherService() throws Exception {
        String front = "https://front.example";
        node.chancery("agent key planner");
        node.chancery("agent register planner --owner payments --public-key planner/identity.pub --grant", LEDGER + " read", "--grant", front + " ask bearer");
        node.chancery("audience put " + front + " --agent billing --onward", "ask " + LEDGER + " read");
        String token = new TokenSource(node.as("planner"), front).bearer().current(Nodes.FAILOVER);
        var tokens = new TokenSource(node.as("billing"), LEDGER);
        var headers = tokens.onBehalfOf(token).headers("GET", URI.create(LEDGER));
        var claims = Jose.claimsOf(headers.get("Authorization"));
        assertEquals(List.of(LEDGER, "read", Jose.claimsOf(token).get("sub")), List.of(claims.get("aud"), claims.get("scope"), claims.get("sub")));
    }
}
