package chancery;

import chancery.ChanceryException.Kind;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodySubscribers;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.ReentrantLock;
import okhttp3.FormBody;
import okhttp3.Request;

/**
 * Gets, caches and renews an agent's token for one service. It is thread-safe, and its methods throw
 * {@link ChanceryException} if there is no token.
 */
public final class TokenSource {
    private static final int MAX_DERIVED = 1024;
    /**
     * How long an exchanged token is reused. It is short, because only a new exchange reveals that the
     * subject token was revoked.
     */
    private static final long EXCHANGED_MS = 10_000;

    private final Cluster cluster;
    private final String audience;
    /** The token request's form parameters: the scope, and whatever {@link #with} has added. */
    private final Map<String, List<String>> parameters;
    private final boolean isBearer;
    /** The only origin to which these tokens may be sent. */
    private final String origin;
    private final AtomicReference<Token> cached = new AtomicReference<>();
    private final ReentrantLock renewing = new ReentrantLock();
    /**
     * Caches the sources that {@link #with} returns, by request parameters. Those
     * sources share this map with the source that created them.
     */
    private final Map<Map<String, List<String>>, TokenSource> derived;

    private record Token(String value, Stopwatch age, long lifetimeMs, long renewAtMs) {}

    /**
     * Creates a source whose tokens are bound to a key of this process with DPoP. If no scopes are given, the
     * tokens get all scopes of the agent's grant.
     */
    public TokenSource(Cluster cluster, String audience, String... scopes) {
        this(cluster, audience, Map.of("scope", List.of(String.join(" ", scopes))), false, audience, null);
    }

    private TokenSource(Cluster cluster, String audience, Map<String, List<String>> parameters, boolean isBearer, String url,
            Map<Map<String, List<String>>, TokenSource> derived) {
        this.cluster = cluster;
        this.audience = audience;
        this.parameters = parameters;
        this.derived = derived == null ? new LinkedHashMap<>(16, 0.75f, true) : derived;
        this.isBearer = isBearer;
        this.origin = PublicUrl.of(url).origin();
    }

    /** A source of bearer tokens, for services that do not support DPoP. The grant needs {@code bearer}. */
    public TokenSource bearer() {
        return isBearer ? this : new TokenSource(cluster, audience, parameters, true, origin, null);
    }

    /**
     * A new source for a service that is reached at this URL's origin. DPoP proofs still name the audience's
     * origin, if the audience is an HTTP URL.
     */
    public TokenSource at(String url) {
        return new TokenSource(cluster, audience, parameters, isBearer, url, null);
    }

    /**
     * Returns a source of tokens for the tenant. The agent must be allowed to choose a tenant. Recently used
     * sources are cached, with their tokens.
     */
    public TokenSource forTenant(String tenant) {
        return with("tenant", tenant);
    }

    /**
     * Returns a source that exchanges a person's token or a {@link Caller#token} (RFC 8693). Call this for
     * each request, with that request's subject token.
     */
    public TokenSource onBehalfOf(String subjectToken) {
        return with("subject_token", subjectToken);
    }

    /** Returns a source of tokens that allow only these tool calls, such as {@code pay.send(amount<=50)}. */
    public TokenSource withTools(String... limits) {
        return with("tool", limits);
    }

    /** Returns a source of tokens that the named agent may exchange. Hand one over with {@link #token}. */
    public TokenSource mayAct(String agent) {
        return with("may_act", agent);
    }

    private TokenSource with(String name, String... values) {
        // Reject an empty value, because a node would treat the parameter as omitted and return a less
        // restricted token.
        if (values.length == 0 || Arrays.stream(values).anyMatch(it -> it == null || it.isBlank())) {
            throw new IllegalArgumentException(name + " is empty: give it a value");
        }
        var changed = new HashMap<>(parameters);
        changed.put(name, List.of(values));
        synchronized (derived) {
            if (derived.size() > MAX_DERIVED) {
                derived.remove(derived.keySet().iterator().next());
            }
            return derived.computeIfAbsent(changed, it -> new TokenSource(cluster, audience, it, isBearer, origin, derived));
        }
    }

    /** The token itself, such as for the next agent. */
    public String token() {
        return current(Nodes.FAILOVER);
    }

    /** The headers that authenticate one request, for any HTTP library. Get new ones for each request. */
    public Map<String, String> headers(String method, URI url) {
        String requested = PublicUrl.of(url.toString()).origin();
        if (!origin.equals(requested)) {
            throw new IllegalArgumentException("a token for " + audience + " is not sent to " + requested + ": name that origin with at()");
        }
        // A service compares the proof with its audience, however it was reached.
        PublicUrl own = PublicUrl.of(audience);
        String signed = own.isHttp() ? own.origin() : origin;
        String token = token(), path = URI.create(url.toASCIIString()).getRawPath();
        return isBearer
                ? Map.of("Authorization", "Bearer " + token)
                : Map.of("Authorization", "DPoP " + token, "DPoP", Jose.proof(method, signed + path, token, ""));
    }

    /**
     * Sends the request with a token. After a 401, it repeats the request once with a new token, if its body is
     * empty, a string, a byte array or a file.
     */
    public <T> HttpResponse<T> send(HttpClient client, HttpRequest request, HttpResponse.BodyHandler<T> handler)
            throws IOException, InterruptedException {
        if (client.followRedirects() != HttpClient.Redirect.NEVER) {
            throw new IllegalArgumentException("the client must not follow redirects, which could take the token to another host");
        }
        boolean canRepeat = request.bodyPublisher().map(Bodies::canRepeat).orElse(true);
        var unread = BodySubscribers.ofInputStream();
        HttpResponse<T> response = client.send(authorized(request),
                head -> head.statusCode() == 401 && canRepeat ? BodySubscribers.mapping(unread, _ -> null) : handler.apply(head));
        if (response.statusCode() != 401) {
            return response;
        }
        discard(response.request().headers().firstValue("Authorization").orElseThrow().split(" ")[1]);
        if (!canRepeat) {
            return response;
        }
        // Do not wait for the refusal's body, which the request's timeout would not cover.
        unread.getBody().toCompletableFuture().join().close();
        return client.send(authorized(request), handler);
    }

    private HttpRequest authorized(HttpRequest request) {
        var copy = HttpRequest.newBuilder(request, (name, value) -> true);
        headers(request.method(), request.uri()).forEach(copy::setHeader);
        return copy.build();
    }

    /** Drops a token that a service has refused with 401, so that the next request gets a new one. */
    public void discard(String token) {
        cached.updateAndGet(it -> it != null && it.value().equals(token) ? null : it);
    }

    /**
     * Returns a valid token. After half of its lifetime, one thread renews it while the other threads keep
     * using the old one.
     */
    String current(Duration within) {
        if (fresh() instanceof String token) {
            return token;
        }
        Token old = valid();
        try {
            if (!renewing.tryLock(old == null ? within.toMillis() : 0, TimeUnit.MILLISECONDS)) {
                if (old != null) {
                    return old.value();
                }
                throw new ChanceryException(Kind.UNAVAILABLE, "", "no node answered in time");
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new ChanceryException(Kind.UNAVAILABLE, "", "interrupted while waiting for a token");
        }
        try {
            return renew(within).value();
        } finally {
            renewing.unlock();
        }
    }

    /** The cached token, or null if it needs renewal. This never blocks. */
    String fresh() {
        return valid() instanceof Token token && token.age().millis() < token.renewAtMs() ? token.value() : null;
    }

    private Token valid() {
        Token token = cached.get();
        return token != null && token.age().millis() < token.lifetimeMs() ? token : null;
    }

    private Token renew(Duration within) {
        Token token = valid();
        if (token == null || token.age().millis() >= token.renewAtMs()) {
            try {
                token = mint(token == null ? within : Nodes.ATTEMPT);
            } catch (ChanceryException error) {
                if ((token = valid()) == null || error.kind() == Kind.STOPPED || error.kind() == Kind.REFUSED) {
                    cached.set(null);
                    throw error;
                }
                token = new Token(token.value(), token.age(), token.lifetimeMs(), token.age().millis() + Nodes.FAILOVER.toMillis());
            }
            cached.set(token);
        }
        return token;
    }

    private Token mint(Duration within) {
        String issuer = cluster.issuer(within);
        var age = new Stopwatch();
        long began = System.nanoTime();
        Answer answer = ask(issuer, null, within);
        // If the node refused this program's credential, retry once with a fresh one. The error code for that
        // is `invalid_grant`, except in a token exchange. There it is `invalid_client`, because
        // `invalid_grant` refers to the subject token.
        if (answer.text("error").equals(isExchange() ? "invalid_client" : "invalid_grant")) {
            answer = ask(issuer, began, within);
        }
        String token = answer.text("access_token");
        if (token.isEmpty() || !(answer.body().get("expires_in") instanceof Number seconds)) {
            cluster.issuer = ""; // The cause may be a changed issuer URL.
            // A 400 without a reason code comes from a node that is too old, and cannot issue the tokens that
            // services use for verification.
            boolean isOld = answer.status() == 400 && answer.text("reason").isEmpty();
            throw isOld && audience.equals("urn:chancery:checks") ? cluster.tooOld() : answer.toException();
        }
        Map<String, Object> claims = Jose.claimsOf(token);
        String tenant = parameters.containsKey("tenant") ? parameters.get("tenant").getFirst() : null;
        if (tenant != null && !tenant.equals(claims.get("tenant"))) {
            throw new ChanceryException(Kind.REFUSED, "", "the token for " + audience + " is not for the tenant " + tenant
                    + ": upgrade the cluster to 0.12.0 or newer");
        }
        if (isBearer && claims.containsKey("cnf")) {
            throw new ChanceryException(Kind.REFUSED, "", "a bearer token for " + audience + " needs a grant with `bearer`");
        }
        // The time of issue is rounded down, so a token may expire up to a second early.
        long lifetimeMs = Math.min(1000 * (seconds.longValue() - 1), isExchange() ? EXCHANGED_MS : Long.MAX_VALUE);
        return new Token(token, age, lifetimeMs, lifetimeMs / 2);
    }

    private boolean isExchange() {
        return parameters.containsKey("subject_token");
    }

    private Answer ask(String issuer, Long notBefore, Duration within) {
        for (int attempt = 1; ; attempt++) {
            Answer answer = cluster.nodes.call("/oauth/token", within, request -> tokenRequest(request, issuer, notBefore, within));
            cluster.nonce = answer.nonce().isEmpty() ? cluster.nonce : answer.nonce();
            if (!answer.text("error").equals("use_dpop_nonce") || attempt == 3) {
                return answer;
            }
        }
    }

    private Request.Builder tokenRequest(Request.Builder request, String issuer, Long notBefore, Duration within) {
        var form = new HashMap<>(Map.of("grant_type", "client_credentials", "resource", audience));
        if (isExchange()) {
            form.put("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange");
            form.put("subject_token_type", "urn:ietf:params:oauth:token-type:access_token");
        }
        form.putAll(cluster.credential.parameters(issuer, isExchange(), notBefore, within));
        if (!isBearer) {
            request.header("DPoP", Jose.proof("POST", issuer.replaceFirst("/$", "") + "/oauth/token", "", cluster.nonce));
        }
        var body = new FormBody.Builder();
        form.forEach(body::add);
        parameters.forEach((name, values) -> values.forEach(it -> body.add(name, it)));
        return request.post(body.build());
    }
}
