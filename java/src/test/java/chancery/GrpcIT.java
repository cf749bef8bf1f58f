package chancery;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Attributes;
import io.grpc.CallCredentials;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptors;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.SecurityLevel;
import io.grpc.Server;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.netty.shaded.io.netty.handler.ssl.ApplicationProtocolConfig;
import io.grpc.netty.shaded.io.netty.handler.ssl.ClientAuth;
import io.grpc.netty.shaded.io.netty.handler.ssl.IdentityCipherSuiteFilter;
import io.grpc.netty.shaded.io.netty.handler.ssl.JdkSslContext;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.MetadataUtils;
import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.ServerCalls;
import java.io.ByteArrayInputStream;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** Tests grpc-java's Netty client and server against a real node. */
@Timeout(300)
class GrpcIT {
    private static final String LEDGER = "grpc://ledger";
    private static final InetSocketAddress LOOPBACK = new InetSocketAddress(InetAddress.getLoopbackAddress(), 0);
    private static final MethodDescriptor<String, String> NAME = method("Name", MethodType.UNARY), PING = method("Ping", MethodType.UNARY),
            WORK = method("Work", MethodType.UNARY), FOLLOW = method("Follow", MethodType.SERVER_STREAMING);
    private static final Semaphore WORKING = new Semaphore(0), CANCELLED = new Semaphore(0);
    private static final List<Runnable> CLEANUP = new ArrayList<>();
    @TempDir static Path home;
    private static TestNode node;
    private static Cluster billing, reusing;
    /** The server with reuse, and the one without. */
    private static String target, pollingTarget;

    private static MethodDescriptor<String, String> method(String name, MethodType type) {
        var text = new MethodDescriptor.Marshaller<String>() {
            @Override
            public InputStream stream(String value) {
                return new ByteArrayInputStream(value.getBytes(UTF_8));
            }

            @Override
            public String parse(InputStream stream) {
                return new Scanner(stream, UTF_8).next();
            }
        };
        return MethodDescriptor.newBuilder(text, text).setType(type).setFullMethodName("bank.Ledger/" + name).build();
    }

    private static String serve(Cluster cluster, NettyServerBuilder builder) throws Exception {
        var ledger = ServerServiceDefinition.builder("bank.Ledger")
                .addMethod(PING, ServerCalls.asyncUnaryCall((request, response) -> {
                    response.onNext(request);
                    response.onCompleted();
                }))
                .addMethod(NAME, ServerCalls.asyncUnaryCall((_, response) -> {
                    response.onNext(GrpcInterceptor.caller().getName());
                    response.onCompleted();
                }))
                .addMethod(WORK, ServerCalls.asyncUnaryCall((_, _) -> {
                    for (WORKING.release(); ; LockSupport.parkNanos(20_000_000)) {
                        GrpcInterceptor.caller().check();
                    }
                }))
                .addMethod(FOLLOW, ServerCalls.asyncServerStreamingCall((request, response) -> {
                    ((ServerCallStreamObserver<String>) response).setOnCancelHandler(CANCELLED::release);
                    response.onNext(request);
                }))
                .build();
        var protect = new GrpcInterceptor(cluster, LEDGER, "read").withPublic("grpc.health.v1.Health", "bank.Ledger/Ping");
        Server server = builder.addService(ledger).intercept(protect).build().start();
        CLEANUP.add(server::shutdownNow);
        return "127.0.0.1:" + server.getPort();
    }

    @BeforeAll
    static void start() throws Exception {
        node = TestNode.start(home);
        node.addService("ledger", LEDGER);
        billing = node.addAgent("billing", LEDGER + " read other bearer");
        reusing = node.as("ledger").withReuse();
        target = serve(reusing, NettyServerBuilder.forAddress(LOOPBACK));
        pollingTarget = serve(node.as("ledger"), NettyServerBuilder.forAddress(LOOPBACK));
    }

    @AfterAll
    static void stop() throws Exception {
        CLEANUP.forEach(Runnable::run);
        reusing.reuse.reporter.exit();
        node.stop();
    }

    private static Channel channel(String target, TokenSource tokens) {
        var credentials = new GrpcCredentials(tokens);
        ManagedChannel channel = Grpc.newChannelBuilder(target, InsecureChannelCredentials.create()).intercept(credentials).build();
        CLEANUP.add(channel::shutdownNow);
        return channel;
    }

    private static Channel sending(NettyChannelBuilder builder, String... tokens) {
        ManagedChannel channel = builder.build();
        CLEANUP.add(channel::shutdownNow);
        var headers = new Metadata();
        List.of(tokens).forEach(it -> headers.put(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER), "Bearer " + it));
        return ClientInterceptors.intercept(channel, MetadataUtils.newAttachHeadersInterceptor(headers));
    }

    private static Channel sending(String... tokens) {
        return sending(NettyChannelBuilder.forTarget(target).usePlaintext(), tokens);
    }

    private static String call(Channel channel, MethodDescriptor<String, String> method) {
        // On a slow machine, the first TLS handshake can time out.
        return ClientCalls.blockingUnaryCall(channel, method, CallOptions.DEFAULT.withWaitForReady(), "hello");
    }

    private static Iterator<String> follow(Channel channel) {
        Iterator<String> stream = ClientCalls.blockingServerStreamingCall(channel, FOLLOW, CallOptions.DEFAULT, "hello");
        assertEquals("hello", stream.next());
        return stream;
    }

    private static Code failure(Executable call) {
        return assertThrows(StatusRuntimeException.class, call).getStatus().getCode();
    }

    private static String mint(String options) throws Exception {
        Files.deleteIfExists(home.resolve("token"));
        node.chancery("token mint --profile billing --scope read --out token --audience " + LEDGER + " " + options);
        return Files.readString(home.resolve("token")).strip();
    }

    @Test
    void onlyPublicMethodsNeedNoToken() {
        var tokens = new TokenSource(billing, LEDGER, "read").bearer();
        assertEquals("spiffe://dev.internal/billing", call(channel(target, tokens), NAME));
        assertEquals("hello", call(sending(), PING));
        assertEquals(Code.UNAUTHENTICATED, failure(() -> call(sending(), NAME)));
        assertEquals(Code.UNAUTHENTICATED, failure(() -> call(sending(tokens.token(), tokens.token()), NAME)));
        for (TokenSource narrow : List.of(new TokenSource(billing, LEDGER, "other"), tokens.withTools("search"), tokens.withTools("*"))) {
            assertEquals(Code.PERMISSION_DENIED, failure(() -> call(channel(target, narrow), NAME)));
        }
    }

    @Test
    void aStopEndsStreamsAndUnaryWorkAndTheClientDiscardsItsToken() throws Exception {
        var tokens = new TokenSource(node.addAgent("doomed", LEDGER + " read bearer"), LEDGER).bearer();
        Channel channel = channel(target, tokens);
        var streams = List.of(follow(channel), follow(channel(pollingTarget, tokens)));
        var work = CompletableFuture.supplyAsync(() -> failure(() -> call(channel, WORK)), Thread::startVirtualThread);
        WORKING.acquire();
        node.chancery("stop doomed");
        streams.forEach(stream -> assertEquals(Code.UNAUTHENTICATED, failure(stream::next)));
        CANCELLED.acquire(2);
        assertEquals(Code.ABORTED, work.join());
        // With its old token, the client would get UNAUTHENTICATED again.
        assertEquals(Code.PERMISSION_DENIED, failure(() -> call(channel, NAME)));
    }

    @Test
    void aUnaryCallWhoseMessageArrivesAfterAStopDoesNotReachItsHandler() throws Exception {
        String token = new TokenSource(node.addAgent("late", LEDGER + " read bearer"), LEDGER).bearer().token();
        // A client that treats the method as a stream sends its headers at once.
        var asStream = NAME.toBuilder().setType(MethodDescriptor.MethodType.BIDI_STREAMING).build();
        var call = sending(token).newCall(asStream, CallOptions.DEFAULT);
        long checks = reusing.reuseStats().misses();
        var status = new CompletableFuture<Code>();
        call.start(new ClientCall.Listener<>() {
            @Override
            public void onClose(Status closed, Metadata trailers) {
                status.complete(closed.getCode());
            }
        }, new Metadata());
        call.request(1);
        TestNode.until(() -> reusing.reuseStats().misses() > checks);
        node.chancery("stop late");
        call.sendMessage("hello");
        call.halfClose();
        assertNotEquals(Code.OK, status.join());
    }

    @Test
    void aStreamEndsWhenItsTokenExpires() throws Exception {
        // On a slow machine, a token can expire before its stream has begun.
        for (int seconds = 2; ; seconds *= 2) {
            Iterator<String> stream;
            try {
                stream = follow(sending(mint("--bearer --ttl " + seconds + "s")));
            } catch (StatusRuntimeException tooLate) {
                assertEquals(Code.UNAUTHENTICATED, tooLate.getStatus().getCode());
                continue;
            }
            assertEquals(Code.UNAUTHENTICATED, failure(stream::next));
            CANCELLED.acquire();
            return;
        }
    }

    private static JdkSslContext tls(boolean isClient, String root, String identity) throws Exception {
        var own = List.of(Files.readString(home.resolve(identity + ".key")), Files.readString(home.resolve(identity + ".pem")));
        var http2 = new ApplicationProtocolConfig(ApplicationProtocolConfig.Protocol.ALPN, ApplicationProtocolConfig.SelectorFailureBehavior.NO_ADVERTISE,
                ApplicationProtocolConfig.SelectedListenerFailureBehavior.ACCEPT, "h2");
        return new JdkSslContext(Pem.tls(Files.readString(home.resolve(root)), own).context(), isClient, null,
                IdentityCipherSuiteFilter.INSTANCE, http2, ClientAuth.REQUIRE, new String[] {"TLSv1.3"}, false);
    }

    @Test
    void aBoundTokenNeedsItsCertificateEvenIfItsVerdictIsCached() throws Exception {
        node.selfSign("server");
        Files.writeString(home.resolve("clients.pem"), Files.readString(home.resolve("billing/identity.pem")) + Files.readString(home.resolve("ledger/identity.pem")));
        String secure = serve(reusing, NettyServerBuilder.forAddress(LOOPBACK).sslContext(tls(false, "clients.pem", "server")));
        String token = mint("");
        Channel holder = sending(NettyChannelBuilder.forTarget(secure).sslContext(tls(true, "server.pem", "billing/identity")), token);
        long hits = reusing.reuseStats().hits();
        TestNode.until(() -> call(holder, NAME).endsWith("/billing") && reusing.reuseStats().hits() > hits);
        Channel other = sending(NettyChannelBuilder.forTarget(secure).sslContext(tls(true, "server.pem", "ledger/identity")), token);
        assertEquals(Code.UNAUTHENTICATED, failure(() -> call(other, NAME)));
        assertEquals(Code.UNAUTHENTICATED, failure(() -> call(sending(token), NAME)));
    }

    /** Applies the credentials as if to a connection to this address, without making one. */
    private static CompletableFuture<Status> apply(CallCredentials credentials, String address) {
        var result = new CompletableFuture<Status>();
        var request = new CallCredentials.RequestInfo() {
            @Override
            public MethodDescriptor<?, ?> getMethodDescriptor() {
                return NAME;
            }

            @Override
            public SecurityLevel getSecurityLevel() {
                return SecurityLevel.NONE;
            }

            @Override
            public String getAuthority() {
                return "ledger";
            }

            @Override
            public Attributes getTransportAttrs() {
                return Attributes.newBuilder().set(Grpc.TRANSPORT_ATTR_REMOTE_ADDR, new InetSocketAddress(InetAddress.ofLiteral(address), 1)).build();
            }
        };
        credentials.applyRequestMetadata(request, Runnable::run, new CallCredentials.MetadataApplier() {
            @Override
            public void apply(Metadata headers) {
                result.complete(Status.OK);
            }

            @Override
            public void fail(Status status) {
                result.complete(status);
            }
        });
        return result;
    }

    @Test
    void aTokenLeavesTheMachineWithoutTlsOnlyOnRequest() {
        var credentials = new GrpcCredentials(new TokenSource(billing, LEDGER));
        assertTrue(apply(credentials, "192.0.2.1").join().getDescription().contains("without TLS"));
        assertEquals(Status.OK, apply(credentials.withPlaintext(), "192.0.2.1").join());
    }

    /** Credentials that fetch a token on gRPC's executor are a known cause of stalled event loops. */
    @Test
    void waitingForATokenBlocksNoThreadOfTheApplication() {
        var platformToken = new CompletableFuture<String>();
        var variables = Map.of("CHANCERY_URL", "https://127.0.0.1:" + node.port(), "CHANCERY_ROOT", home.resolve("billing/root.pem").toString());
        var result = apply(new GrpcCredentials(new TokenSource(Cluster.from(variables, platformToken::join), LEDGER)), "127.0.0.1");
        assertFalse(result.isDone());
        platformToken.complete("a.b.c");
        assertNotEquals(Status.OK, result.join());
    }
}
