package chancery;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests against a real node, started from CHANCERY_BIN. */
class NodeIT {
    private static final String LEDGER = "https://ledger.example";
    @TempDir static Path home;
    private static int port;

    private static void chancery(String arguments, String... more) throws Exception {
        var command = new ArrayList<>(List.of(System.getenv("CHANCERY_BIN")));
        command.addAll(List.of(arguments.split(" ")));
        command.addAll(List.of(more));
        var builder = new ProcessBuilder(command).directory(home.toFile()).redirectErrorStream(true);
        builder.environment().put("CHANCERY_PROFILE", home.resolve("cluster/profile").toString());
        Process process = builder.start();
        String output = new String(process.getInputStream().readAllBytes());
        assertEquals(0, process.waitFor(), output);
    }

    @BeforeAll
    static void start() throws Exception {
        try (ServerSocket api = new ServerSocket(0); ServerSocket peer = new ServerSocket(0); ServerSocket admin = new ServerSocket(0)) {
            port = api.getLocalPort();
            String ports = "--api-port " + port + " --peer-port " + peer.getLocalPort() + " --admin-port " + admin.getLocalPort();
            for (var socket : List.of(api, peer, admin)) {
                socket.close();
            }
            chancery("dev cluster --no-gateway --detach " + ports);
        }
        chancery("owner add payments");
        chancery("agent key billing");
        chancery("agent register billing --owner payments --public-key billing/identity.pub --grant", LEDGER + " read", "--grant", "http://127.0.0.1:* read");
        chancery("agent public-key billing/identity.pub");
    }

    @AfterAll
    static void stop() throws Exception {
        chancery("dev --stop cluster");
    }

    private static Cluster withProfile() {
        return Cluster.from(Map.of("CHANCERY_PROFILE", home.resolve("billing").toString()));
    }

    @Test
    void aBearerSourceNeverReturnsACertificateBoundToken() {
        var tokens = new TokenSource(withProfile(), LEDGER).bearer();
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
            Cluster cluster = withProfile();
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
    void anAgentExchangesItsCallersTokenForATokenToAnotherService() throws Exception {
        String front = "https://front.example";
        chancery("agent key planner");
        chancery("agent register planner --owner payments --public-key planner/identity.pub --grant", LEDGER + " read", "--grant", front + " ask bearer");
        chancery("audience put " + front + " --agent billing --onward", "ask " + LEDGER + " read");
        String token = new TokenSource(Cluster.fromProfile(home.resolve("planner").toString()), front).bearer().current(Nodes.FAILOVER);
        var caller = new Caller(null, token, Map.of(), null, null);
        var tokens = new TokenSource(withProfile(), LEDGER);
        var headers = tokens.onBehalfOf(caller.token()).headers("GET", URI.create(LEDGER));
        var claims = Jose.claimsOf(headers.get("Authorization"));
        assertEquals(List.of(LEDGER, "read", caller.claim("sub")), List.of(claims.get("aud"), claims.get("scope"), claims.get("sub")));
    }

    @Test
    @Tag("benchmark")
    void compareWithIntrospection() throws Exception {
        chancery("service key ledger");
        chancery("service add ledger --public-key ledger/identity.pub --audience " + LEDGER);
        chancery("agent update billing --grant", LEDGER + " read bearer");
        String token = new TokenSource(withProfile(), LEDGER).bearer().current(Nodes.FAILOVER);
        Benchmark.run(home.resolve("ledger"), "https://127.0.0.1:" + port, LEDGER, token);
    }
}
