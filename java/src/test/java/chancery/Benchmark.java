package chancery;

import static org.junit.jupiter.api.Assertions.assertEquals;

import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.apache.catalina.startup.Tomcat;

/** Measures this process's CPU time for a request through the filter, and with hand-written introspection. */
final class Benchmark {
    private static final int REQUESTS = 3000, WARM_UP = 8, ROUNDS = 11;

    private Benchmark() {}

    @SuppressWarnings("serial")
    static void run(Path profile, String node, String audience, String token) throws Exception {
        var filter = new ChanceryFilter(Cluster.fromProfile(profile.toString()), audience, "read");
        var identity = List.of(Files.readString(profile.resolve("identity.key")), Files.readString(profile.resolve("identity.pem")));
        var tls = Pem.tls(Files.readString(profile.resolve("root.pem")), identity).context();
        var http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).sslContext(tls).build();
        var tomcat = new Tomcat();
        tomcat.setBaseDir(profile.resolve("tomcat").toString());
        tomcat.setPort(0);
        tomcat.getConnector().setProperty("address", "127.0.0.1");
        Tomcat.addServlet(tomcat.addContext("", null), "both", new HttpServlet() {
            @Override
            protected void service(HttpServletRequest request, HttpServletResponse response) throws IOException {
                try {
                    if (request.getRequestURI().equals("/filter")) {
                        filter.doFilter(request, response, (admitted, unchanged) -> response.getWriter().print('.'));
                        return;
                    }
                    var question = HttpRequest.newBuilder(URI.create(node + "/oauth/introspect"))
                            .header("Content-Type", "application/x-www-form-urlencoded")
                            .POST(BodyPublishers.ofString("token=" + request.getHeader("Authorization").substring(7)));
                    var claims = Answer.parse(http.send(question.build(), BodyHandlers.ofByteArray()).body());
                    response.getWriter().print(Boolean.TRUE.equals(claims.get("active")) ? '.' : '!');
                } catch (InterruptedException | jakarta.servlet.ServletException error) {
                    throw new IOException(error);
                }
            }
        }).addMapping("/*");
        tomcat.start();
        String url = "http://127.0.0.1:" + tomcat.getConnector().getLocalPort();
        var ratios = new ArrayList<Double>();
        for (int round = -WARM_UP; round < ROUNDS; round++) {
            double byHand = microseconds(url + "/introspection", token), filtered = microseconds(url + "/filter", token);
            if (round >= 0) {
                System.out.printf("introspection %.0f us, filter %.0f us%n", byHand, filtered);
                ratios.add(filtered / byHand);
            }
        }
        ratios.sort(null);
        System.out.printf("median ratio %.2f (%.2f to %.2f)%n", ratios.get(ROUNDS / 2), ratios.get(0), ratios.get(ROUNDS - 1));
    }

    private static double microseconds(String url, String token) throws Exception {
        long before = cpuNanos();
        var curl = new ProcessBuilder("curl", "--silent", "--oauth2-bearer", token, url + "?[1-" + REQUESTS + "]").start();
        assertEquals(".".repeat(REQUESTS), new String(curl.getInputStream().readAllBytes()));
        return (cpuNanos() - before) / 1000.0 / REQUESTS;
    }

    private static long cpuNanos() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
    }
}
