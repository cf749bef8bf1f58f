package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;

import chancery.ChanceryException.Kind;
import com.nimbusds.jose.util.JSONObjectUtils;
import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import okhttp3.RequestBody;
import org.tomlj.Toml;
import org.tomlj.TomlTable;

/**
 * A client for a cluster's nodes, which authenticates with the program's credential. It is thread-safe, so
 * one instance can serve the whole program.
 */
public final class Cluster {
    final Nodes nodes;
    final Credential credential;
    /**
     * The tokens with which this service authenticates its verification requests. Null if it authenticates
     * with its certificate.
     */
    private final TokenSource checkTokens;
    /** Null unless verdicts are reused. */
    final Reuse reuse;
    volatile String issuer = "";
    volatile String nonce = "";

    interface Credential {
        /** The form parameters that authenticate one token request. See {@link PlatformToken#get} for the last two arguments. */
        Map<String, String> parameters(String issuer, boolean isExchange, Long notBefore, Duration within);
    }

    /**
     * Uses the first of {@code CHANCERY_KEY}, {@code CHANCERY_PLATFORM} and {@code CHANCERY_PROFILE} that is set.
     *
     * @throws IllegalArgumentException if the variables or their files are incomplete
     */
    public static Cluster fromEnv() {
        return from(System.getenv());
    }

    /** Uses the profile directory of an agent or a service. */
    public static Cluster fromProfile(String directory) {
        return from(Map.of("CHANCERY_PROFILE", directory));
    }

    /** Like {@link #fromEnv}, with these values for the variables. */
    public static Cluster from(Map<String, String> variables) {
        return new Cluster(name -> variables.getOrDefault(name, ""), null);
    }

    /**
     * Authenticates with an identity provider's token from {@code platformToken}, which is called again when
     * the token nears expiry or is refused. The variables need only {@code CHANCERY_PLATFORM}, or {@code
     * CHANCERY_URL} and {@code CHANCERY_ROOT}.
     */
    public static Cluster from(Map<String, String> variables, Supplier<String> platformToken) {
        return new Cluster(name -> variables.getOrDefault(name, ""), platformToken);
    }

    private Cluster(Function<String, String> variable, Supplier<String> platformToken) {
        String key = variable.apply("CHANCERY_KEY"), access = variable.apply("CHANCERY_PLATFORM");
        String profile = variable.apply("CHANCERY_PROFILE"), root = variable.apply("CHANCERY_ROOT");
        List<?> endpoints = List.of();
        List<String> identity = List.of();
        String rootFile = "";
        if (platformToken == null && !key.isEmpty()) {
            String clientId = variable.apply("CHANCERY_CLIENT_ID");
            if (clientId.isEmpty()) {
                throw new IllegalArgumentException("set CHANCERY_CLIENT_ID to the name of the agent that has CHANCERY_KEY");
            }
            credential = (issuer, isExchange, notBefore, within) ->
                    asserting(Jose.assertion(Pem.privateKey(Pem.textOf(key, "CHANCERY_KEY")), clientId, issuer), true);
            credential.parameters("a test of the key", false, null, null);
        } else if (access.startsWith("eyJ")) {
            throw new IllegalArgumentException("CHANCERY_PLATFORM must be an access file, not a token");
        } else if (platformToken != null || !access.isEmpty()) {
            TomlTable settings = access.isEmpty() ? null : settings(access, platformToken == null ? "token_file" : "root");
            endpoints = settings == null ? endpoints : settings.getArray("endpoints").toList();
            var supplied = new PlatformToken(platformToken);
            credential = (issuer, isExchange, notBefore, within) -> asserting(platformToken == null
                    ? Pem.read(settings.getString("token_file"), "the platform's token") : supplied.get(notBefore, within), isExchange);
            rootFile = root.isEmpty() ? access : "";
        } else if (!profile.isEmpty()) {
            TomlTable settings = settings(Path.of(profile, "client.toml").toString(), "identity");
            endpoints = settings.getArray("endpoints").toList();
            String file = Path.of(profile).resolve(settings.getString("identity")).toString();
            String stem = file.replaceFirst("\\.[^./]*$", "");
            identity = List.of(file, stem + (Files.exists(Path.of(stem + ".crt")) ? ".crt" : ".pem"));
            root = root.isEmpty() ? Path.of(profile).resolve(settings.getString("root")).toString() : root;
            credential = (issuer, isExchange, notBefore, within) -> Map.of();
        } else {
            throw new IllegalArgumentException("set one of CHANCERY_KEY, CHANCERY_PLATFORM and CHANCERY_PROFILE");
        }
        var urls = Arrays.stream(variable.apply("CHANCERY_URL").split(",")).map(String::strip).filter(it -> !it.isEmpty()).toList();
        var listed = endpoints.stream().map(it -> it.toString().contains("://") ? it.toString() : "https://" + it);
        nodes = connect(urls.isEmpty() ? listed.toList() : urls, root, rootFile, identity);
        checkTokens = identity.isEmpty() ? new TokenSource(this, "urn:chancery:checks").bearer() : null;
        reuse = null;
    }

    private Cluster(Cluster original) {
        nodes = original.nodes;
        credential = original.credential;
        checkTokens = original.checkTokens;
        reuse = new Reuse(this);
    }

    /**
     * Returns a cluster whose services reuse a node's verdict on a token, so that most calls need no round trip.
     * A revocation is still enforced when {@code chancery stop} returns. Do not use this on a platform that
     * freezes the process between requests, because calls are recorded in the background.
     */
    public Cluster withReuse() {
        return reuse == null ? new Cluster(this) : this;
    }

    /** Counts the checks since {@link #withReuse}. Without it, both counts are 0. */
    public ReuseStats reuseStats() {
        return reuse == null ? new ReuseStats(0, 0) : reuse.stats();
    }

    /**
     * Creates the client for the nodes. It trusts the root certificates in the access file, if one is given,
     * or else those in {@code root}.
     */
    private static Nodes connect(List<String> urls, String root, String access, List<String> identity) {
        var files = Stream.concat(Stream.of(root, access), identity.stream()).filter(it -> !it.isEmpty() && !it.contains("-----BEGIN"));
        return new Nodes(urls, () -> {
            var own = identity.stream().map(it -> Pem.read(it, it)).toList();
            if (!access.isEmpty()) {
                return Pem.tls(Pem.textOf(settings(access, "root").getString("root"), "the root certificate"), own);
            }
            return Pem.tls(root.isEmpty() ? null : Pem.textOf(root, "the root certificate"), own);
        }, files.map(File::new).toList());
    }

    private static TomlTable settings(String file, String required) {
        var settings = Toml.parse(Pem.read(file, file));
        if (settings.hasErrors() || !settings.isArray("endpoints") || !settings.isString("root") || !settings.isString(required)) {
            throw new IllegalArgumentException(file + " must be UTF-8 TOML with the settings endpoints, root and " + required);
        }
        return settings;
    }

    /**
     * Returns the form parameters that send a JWT (RFC 7523): as a client assertion if {@code asClient} is
     * true, and otherwise as the authorization grant. A token exchange needs the client assertion form.
     */
    private static Map<String, String> asserting(String token, boolean asClient) {
        return asClient
                ? Map.of("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer", "client_assertion", token)
                : Map.of("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion", token);
    }

    /**
     * Returns the cluster's issuer URL, and caches it. Assertions and DPoP proofs must name this URL, even if
     * nodes are reached at another one.
     */
    String issuer(Duration within) {
        String known = issuer;
        if (known.isEmpty()) {
            issuer = known = nodes.call("/.well-known/oauth-authorization-server", within, it -> it).text("issuer");
        }
        if (known.isEmpty()) {
            throw new ChanceryException(Kind.REFUSED, "", nodes + " sent no OAuth metadata: check the URL");
        }
        return known;
    }

    /** Asks {@code /v1/verify}, {@code /v1/ended} or {@code /v1/lease}. With reuse, it requests and applies a lease. */
    Reply askUnderLease(String path, Map<String, Object> question, Map<String, String> headers, Duration within) {
        String json = JSONObjectUtils.toJSONString(question);
        var age = new Stopwatch();
        if (reuse == null) {
            return new Reply(ask(path, json, headers, within), age, VerdictCache.UNCOVERED);
        }
        VerdictCache.Position position = reuse.cache.position();
        var withPosition = new HashMap<>(headers);
        withPosition.put("Chancery-Lease", position.text());
        Map<String, Object> answer = ask(path, json, withPosition, within);
        long stamp = answer.get("lease") instanceof Map<?, ?> lease ? reuse.cache.apply(position, age, lease) : VerdictCache.UNCOVERED;
        return new Reply(answer, age, stamp);
    }

    /** Sends a report to {@code /v1/calls}, and throws unless a node has taken it. */
    void report(String json, Duration within) {
        Map<String, Object> answer = ask("/v1/calls", json, Map.of(), within);
        if (Reply.number(answer, "status") != 204) {
            throw new ChanceryException(Kind.REFUSED, "", "the node answered " + answer.get("body"));
        }
    }

    /** Posts JSON to one of a node's endpoints for services, and returns the members of a {@link Reply}. */
    private Map<String, Object> ask(String path, String question, Map<String, String> headers, Duration within) {
        var json = RequestBody.create(question.getBytes(UTF_8));
        for (boolean isRetry = false; ; isRetry = true) {
            String token = checkTokens == null ? null : checkTokens.current(within);
            Answer answer = nodes.call(path, within, request -> {
                request.post(json).header("Content-Type", "application/json");
                headers.forEach(request::header);
                return token == null ? request : request.header("Authorization", "Bearer " + token);
            });
            if (answer.status() == 200 && answer.body().get("status") instanceof Number) {
                return answer.body();
            } else if (answer.status() == 200 || answer.status() == 404) {
                throw tooOld();
            } else if (answer.status() != 401 || token == null || isRetry) {
                throw answer.toException();
            }
            checkTokens.discard(token);
        }
    }

    ChanceryException tooOld() {
        return new ChanceryException(Kind.REFUSED, "", "the cluster at " + nodes + " is older than 0.12.0: upgrade the nodes first");
    }

    @Override
    public String toString() {
        return "Cluster(" + nodes + ")";
    }
}
