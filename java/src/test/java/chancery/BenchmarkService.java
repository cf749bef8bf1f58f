package chancery;

import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.util.logging.LogManager;
import org.apache.catalina.startup.Tomcat;

/** The Tomcat service that {@link Benchmark} measures. Without {@code /reuse}, it also runs on the package 0.12.0. */
@SuppressWarnings("serial")
final class BenchmarkService extends HttpServlet {
    private final Cluster cluster;
    private volatile Cluster reusing;
    private volatile ChanceryFilter filter;

    private BenchmarkService(Cluster cluster) {
        this.cluster = cluster;
        this.filter = new ChanceryFilter(cluster, Benchmark.LEDGER, "read");
    }

    /** Takes the service's profile. It prints its port, and exits when its input ends. */
    public static void main(String[] arguments) throws Exception {
        LogManager.getLogManager().reset();
        var tomcat = new Tomcat();
        tomcat.setBaseDir(arguments[0] + "/tomcat");
        tomcat.setPort(0);
        tomcat.getConnector().setProperty("address", "127.0.0.1");
        tomcat.getConnector().setProperty("maxKeepAliveRequests", "-1");
        tomcat.getConnector().setProperty("connectionTimeout", "-1");
        Tomcat.addServlet(tomcat.addContext("", null), "all", new BenchmarkService(Cluster.fromProfile(arguments[0]))).addMapping("/*");
        tomcat.start();
        System.out.println(tomcat.getConnector().getLocalPort());
        System.in.readAllBytes();
        Runtime.getRuntime().halt(0);
    }

    @Override
    protected void service(HttpServletRequest request, HttpServletResponse response) throws IOException, ServletException {
        switch (request.getRequestURI()) {
            case "/open" -> response.getWriter().print("42\n");
            case "/reuse" -> {
                reusing = cluster.withReuse();
                filter = new ChanceryFilter(reusing, Benchmark.LEDGER, "read");
                response.getWriter().print("the cache is empty\n");
            }
            case "/misses" -> response.getWriter().print(reusing.reuseStats().misses() + "\n");
            case "/heap" -> {
                System.gc();
                response.getWriter().print(ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed() + "\n");
            }
            default -> filter.doFilter(request, response, (_, _) -> response.getWriter().print("42\n"));
        }
    }
}
