package chancery;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.nimbusds.jose.util.JSONObjectUtils;
import java.io.IOException;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;

/** A real node, started from CHANCERY_BIN, with the owner payments. Profiles are in {@code home}. */
record TestNode(Path home, int port) {
    static TestNode start(Path home) throws Exception {
        TestNode node;
        String ports;
        try (ServerSocket api = new ServerSocket(0); ServerSocket peer = new ServerSocket(0); ServerSocket admin = new ServerSocket(0)) {
            node = new TestNode(home, api.getLocalPort());
            ports = "--api-port " + node.port + " --peer-port " + peer.getLocalPort() + " --admin-port " + admin.getLocalPort();
        }
        node.chancery("dev cluster --no-gateway --detach " + ports);
        node.chancery("owner add payments");
        return node;
    }

    ProcessBuilder command(String arguments, String... more) {
        var command = new ArrayList<>(List.of(System.getenv("CHANCERY_BIN")));
        command.addAll(List.of(arguments.split(" ")));
        command.addAll(List.of(more));
        var builder = new ProcessBuilder(command).directory(home.toFile()).redirectErrorStream(true);
        builder.environment().put("CHANCERY_PROFILE", home.resolve("cluster/profile").toString());
        return builder;
    }

    String chancery(String arguments, String... more) throws Exception {
        Process process = command(arguments, more).start();
        String output = new String(process.getInputStream().readAllBytes());
        assertEquals(0, process.waitFor(), output);
        return output;
    }

    Cluster addAgent(String name, String grant) throws Exception {
        chancery("agent key " + name);
        chancery("agent register " + name + " --owner payments --public-key " + name + "/identity.pub --grant", grant);
        return as(name);
    }

    void addService(String name, String audience) throws Exception {
        chancery("service key " + name);
        chancery("service add " + name + " --public-key " + name + "/identity.pub --audience " + audience);
    }

    /** Writes NAME.key and NAME.pem, for a server on the loopback address. */
    void selfSign(String name) throws Exception {
        var openssl = new ProcessBuilder(("openssl req -x509 -nodes -newkey ed25519 -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
                + " -keyout " + name + ".key -out " + name + ".pem").split(" "));
        assertEquals(0, openssl.directory(home.toFile()).start().waitFor());
    }

    long recordedCalls(String token) throws Exception {
        String printed = chancery("calls --output json --token=" + Jose.claimsOf(token).get("jti"));
        var summary = JSONObjectUtils.parse(printed.substring(printed.indexOf('{'), printed.lastIndexOf('}') + 1));
        return ((List<?>) summary.get("groups")).stream().mapToLong(it -> (Long) ((Map<?, ?>) it).get("count")).sum();
    }

    /** Polls until the condition holds, or the test's timeout interrupts it. */
    static void until(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(20);
        }
    }

    static String classPath() {
        return System.getProperty("surefire.test.class.path", System.getProperty("java.class.path"));
    }

    static Process java(String... arguments) throws IOException {
        var command = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/java"));
        command.addAll(List.of(arguments));
        return new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
    }

    Cluster as(String profile) {
        return Cluster.fromProfile(home.resolve(profile).toString());
    }

    void stop() throws Exception {
        chancery("dev --stop cluster");
    }
}
