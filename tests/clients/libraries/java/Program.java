package example;

import chancery.Caller;
import chancery.ChanceryException;
import chancery.ChanceryFilter;
import chancery.Cluster;
import chancery.ReuseStats;
import chancery.TokenSource;
import com.nimbusds.jose.util.JSONObjectUtils;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.text.ParseException;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;
import org.apache.catalina.startup.Tomcat;
import org.apache.tomcat.util.descriptor.web.FilterDef;
import org.apache.tomcat.util.descriptor.web.FilterMap;

/** The Java client and service of the conformance suite, on plain Tomcat. */
@SuppressWarnings("serial")
public final class Program extends HttpServlet {
    private static final Cluster PLAIN = System.getenv("PLATFORM_TOKEN") == null
            ? Cluster.fromEnv()
            : Cluster.from(System.getenv(), () -> System.getenv("PLATFORM_TOKEN"));
    private static final Cluster CLUSTER = System.getenv("REUSE") == null ? PLAIN : PLAIN.withReuse();
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private static final Map<String, TokenSource> TOKENS = new ConcurrentHashMap<>();
    private static boolean isService;

    public static void main(String[] arguments) throws Exception {
        isService = arguments[0].equals("service");
        var tomcat = new Tomcat();
        tomcat.setBaseDir(Files.createTempDirectory("tomcat").toString());
        tomcat.setPort(Integer.parseInt(arguments[arguments.length - 1]));
        tomcat.getConnector().setProperty("address", "127.0.0.1");
        tomcat.getConnector().setProperty("bindOnInit", "false");
        tomcat.getConnector().setEncodedSolidusHandling("passthrough");
        var context = tomcat.addContext("", null);
        Tomcat.addServlet(context, "program", new Program()).addMapping("/*");
        if (isService) {
            var filter = new FilterDef();
            filter.setFilterName("chancery");
            ChanceryFilter usual = new ChanceryFilter(CLUSTER, arguments[1], "read"), forTools = usual.withToolChecksInHandlers();
            filter.setFilter((request, response, chain) ->
                    (((HttpServletRequest) request).getRequestURI().equals("/tool") ? forTools : usual).doFilter(request, response, chain));
            context.addFilterDef(filter);
            var everything = new FilterMap();
            everything.setFilterName("chancery");
            everything.addURLPattern("/*");
            context.addFilterMap(everything);
        }
        tomcat.start();
        tomcat.getServer().await();
    }

    @Override
    protected void service(HttpServletRequest request, HttpServletResponse response) throws IOException {
        if (!isService) {
            response.getWriter().print(call(request));
            return;
        }
        Caller caller = Caller.of(request);
        String id = request.getParameter("id");
        switch (request.getRequestURI()) {
            case "/work" -> work(caller, id);
            case "/hold" -> {
                new Thread(() -> work(caller, id)).start();
                response.setStatus(202);
            }
            case "/tool" -> checkTool(caller, new String(request.getInputStream().readAllBytes(), StandardCharsets.UTF_8));
            case "/claims" -> {
                var claims = new HashMap<String, Object>();
                claims.put("tenant", caller.tenant());
                claims.put("policy", caller.claim("policy"));
                claims.put("groups", caller.claim("groups"));
                response.setCharacterEncoding("UTF-8");
                response.getWriter().print(JSONObjectUtils.toJSONString(claims));
            }
            default -> {
                ReuseStats stats = CLUSTER.reuseStats();
                response.setHeader("Reuse-Stats", ProcessHandle.current().pid() + " " + stats.hits() + " " + stats.misses());
                response.getWriter().print(JSONObjectUtils.toJSONString(Map.of("subject", caller.getName(), "owners", caller.owners())));
            }
        }
    }

    private static void checkTool(Caller caller, String body) throws IOException {
        try {
            Map<String, Object> call = JSONObjectUtils.parse(body);
            caller.checkTool((String) call.get("tool"), JSONObjectUtils.getJSONObject(call, "arguments"), (String) call.get("action"), (String) call.get("location"));
        } catch (ParseException error) {
            throw new IOException(error);
        }
    }

    private static void work(Caller caller, String id) {
        System.out.print("began " + id + "\n");
        try {
            while (true) {
                caller.check();
                LockSupport.parkNanos(50_000_000);
            }
        } finally {
            System.out.print("\nended " + id + "\n");
        }
    }

    private static Object call(HttpServletRequest query) throws IOException {
        var tokens = TOKENS.computeIfAbsent(query.getParameter("audience"), it -> new TokenSource(CLUSTER, it, "read"));
        String tenant = query.getParameter("tenant"), subjectToken = query.getParameter("subject_token");
        tokens = tenant == null ? tokens : tokens.forTenant(tenant);
        tokens = subjectToken == null ? tokens : tokens.onBehalfOf(subjectToken);
        var request = HttpRequest.newBuilder(URI.create(query.getParameter("url")));
        String size = query.getParameter("upload");
        var upload = size == null ? null : new ByteArrayInputStream(new byte[Integer.parseInt(size)]);
        request.method(query.getParameter("method"), upload == null ? BodyPublishers.noBody() : BodyPublishers.ofInputStream(() -> upload));
        try {
            return tokens.send(HTTP, request.build(), BodyHandlers.discarding()).statusCode();
        } catch (ChanceryException error) {
            return error.kind().name().toLowerCase(Locale.ROOT);
        } catch (InterruptedException error) {
            throw new IOException(error);
        }
    }
}
