package chancery;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.fail;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Path;
import java.security.Principal;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.mock.web.MockHttpServletResponse;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.web.bind.annotation.CrossOrigin;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;

/** Tests a Spring Boot service against a real node. */
@Timeout(300)
class ServiceIT {
    private static final String LEDGER = "https://ledger.example", PUBLIC = "https://api.example/bank";
    private static final String BILLING = "spiffe://dev.internal/billing";
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    @TempDir static Path home;
    private static TestNode node;
    private static ConfigurableApplicationContext application;
    private static String url;

    @EnableAutoConfiguration
    @RestController
    static class Ledger {
        @Bean
        SecurityFilterChain security(HttpSecurity http) throws Exception {
            return ChancerySecurity.protect(http, new ChanceryFilter(node.as("ledger"), LEDGER, "read").withPublicUrl(PUBLIC));
        }

        @Bean
        FilterRegistrationBean<ChanceryFilter> admins() {
            var registration = new FilterRegistrationBean<>(new ChanceryFilter(node.as("ledger"), LEDGER, "admin"));
            registration.addUrlPatterns("/admin");
            return registration;
        }

        @CrossOrigin("https://app.example")
        @RequestMapping({"/name", "/admin"})
        String name(Principal user) {
            return user.getName();
        }

        @PreAuthorize("hasAuthority('SCOPE_write')")
        @RequestMapping("/pay")
        String pay() {
            return "paid";
        }
    }

    @BeforeAll
    static void start() throws Exception {
        node = TestNode.start(home);
        node.chancery("owner add acme --tenant");
        node.chancery("agent key billing");
        node.chancery("agent register billing --owner payments --any-tenant --public-key billing/identity.pub --grant", LEDGER + " read write admin bearer");
        node.chancery("service key ledger");
        node.chancery("service add ledger --checks tools --public-key ledger/identity.pub --until nodes --audience " + LEDGER);
        application = SpringApplication.run(Ledger.class, "--server.port=0", "--server.address=127.0.0.1",
                "--spring.main.banner-mode=off", "--spring.main.register-shutdown-hook=false", "--logging.level.root=error");
        url = "http://127.0.0.1:" + application.getEnvironment().getProperty("local.server.port");
    }

    @AfterAll
    static void stop() throws Exception {
        node.stop();
        application.close();
    }

    private static TokenSource tokens(String... scopes) {
        return new TokenSource(node.as("billing"), LEDGER, scopes).at(url);
    }

    private static HttpResponse<String> send(String method, String path, Map<String, String> headers) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(url + path)).method(method, BodyPublishers.noBody());
        headers.forEach(request::header);
        return HTTP.send(request.build(), BodyHandlers.ofString());
    }

    private static HttpResponse<String> get(TokenSource tokens, String path) throws Exception {
        return send("GET", path, tokens.headers("GET", URI.create(url + path)));
    }

    @Test
    void methodSecurityWorksWithoutBeingEnabled() throws Exception {
        assertEquals(403, get(tokens("read"), "/pay").statusCode());
        assertEquals("paid", get(tokens("read", "write"), "/pay").body());
    }

    @Test
    void aBodyThatIsReadAfterAStopDoesNotReachTheHandler() throws Exception {
        var request = new MockHttpServletRequest("POST", "/pay");
        String token = new TokenSource(node.addAgent("late", LEDGER + " read bearer"), LEDGER, "read").bearer().token();
        request.addHeader("Authorization", "Bearer " + token);
        request.setContent(new byte[] {1});
        var response = new MockHttpServletResponse();
        new ChanceryFilter(node.as("ledger").withReuse(), LEDGER, "read").doFilter(request, response, (admitted, _) -> {
            assertDoesNotThrow(() -> node.chancery("stop late"));
            admitted.getInputStream().readAllBytes();
            fail("the handler got the body");
        });
        assertEquals(403, response.getStatus());
    }

    @Test
    void theAuthenticationNamesTheTenant() throws Exception {
        assertEquals(BILLING, get(tokens("read"), "/name").body());
        assertEquals(BILLING + " in acme", get(tokens("read").forTenant("acme"), "/name").body());
    }

    @Test
    void aNestedFilterChecksItsScopeAndDoesNotCountTheCallAgain() throws Exception {
        TokenSource reader = tokens("read");
        var refused = get(reader, "/admin");
        assertEquals(403, refused.statusCode());
        assertEquals(List.of("DPoP algs=\"ES256 EdDSA Ed25519\", error=\"insufficient_scope\", scope=\"admin\""),
                refused.headers().allValues("WWW-Authenticate"));
        TokenSource admin = tokens("read", "admin"), last = tokens("read");
        assertEquals(200, get(admin, "/admin").statusCode());
        assertEquals(200, get(last, "/name").statusCode());
        TestNode.until(() -> node.recordedCalls(last.token()) > 0);
        assertEquals(1, node.recordedCalls(admin.token()));
        String refusals = node.chancery("calls --outcome refused --each --token=" + Jose.claimsOf(reader.current(Nodes.FAILOVER)).get("jti"));
        assertEquals(1, refusals.lines().filter(it -> it.contains("INSUFFICIENT_SCOPE")).count(), refusals);
    }

    @Test
    void aProofNamesTheAudienceOrThePublicUrl() throws Exception {
        String token = tokens("read").current(Nodes.FAILOVER);
        var statuses = Map.of(PUBLIC + "/name", 200, "https://api.example/name", 200, LEDGER + "/name", 200,
                LEDGER + "/bank/name", 401, url + "/name", 401);
        for (String signed : statuses.keySet()) {
            var headers = Map.of("Authorization", "DPoP " + token, "DPoP", Jose.proof("GET", signed, token, ""));
            assertEquals(statuses.get(signed), send("GET", "/name", headers).statusCode(), signed);
        }
    }

    @Test
    void toolLimitsAreRefusedWhateverTheOperatorDeclared() throws Exception {
        node.chancery("token mint --profile billing --scope read --bearer --tool weather --out limited --audience " + LEDGER);
        String token = Pem.read(home.resolve("limited").toString(), "the token");
        assertEquals(403, send("GET", "/name", Map.of("Authorization", "Bearer " + token)).statusCode());
    }

    @Test
    void aPreflightGetsTheCorsPolicyAndReachesNoHandler() throws Exception {
        var preflight = Map.of("Origin", "https://app.example", "Access-Control-Request-Method", "GET");
        var response = send("OPTIONS", "/name", preflight);
        assertEquals(200, response.statusCode());
        assertEquals(List.of("https://app.example"), response.headers().allValues("Access-Control-Allow-Origin"));
        assertEquals(401, send("GET", "/name", preflight).statusCode());

        // Without Spring MVC, the filter answers.
        var unanswered = new MockHttpServletResponse();
        var request = new MockHttpServletRequest("OPTIONS", "/name");
        preflight.forEach(request::addHeader);
        new ChanceryFilter(node.as("ledger"), LEDGER).doFilter(request, unanswered, (_, _) -> fail("a handler ran"));
        assertEquals(204, unanswered.getStatus());
    }
}
