package chancery;

import io.grpc.Context;
import io.grpc.Contexts;
import io.grpc.Grpc;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.net.ssl.SSLPeerUnverifiedException;
import javax.net.ssl.SSLSession;

/**
 * Lets a gRPC call through only if a {@link Verifier} accepts its bearer or certificate-bound token. A stream
 * ends when its token is revoked or expires. Tokens with tool limits are refused.
 *
 * <p>It blocks while it asks a node, so the server must not use {@code directExecutor()}.
 */
public final class GrpcInterceptor implements ServerInterceptor {
    private static final Metadata.Key<String> AUTHORIZATION = Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
    private static final Context.Key<Caller> CALLER = Context.key("chancery-caller");

    private final Verifier verifier;
    private final Set<String> publicNames;

    /** Requires a token for {@code audience}, which need not be the server's address, with all of {@code scopes}. */
    public GrpcInterceptor(Cluster cluster, String audience, String... scopes) {
        this(new Verifier(cluster, audience, scopes), Set.of());
    }

    private GrpcInterceptor(Verifier verifier, Set<String> publicNames) {
        this.verifier = verifier;
        this.publicNames = publicNames;
    }

    /** Returns an interceptor for which exactly these {@code package.Service} and {@code package.Service/Method} names need no token. */
    public GrpcInterceptor withPublic(String... names) {
        return new GrpcInterceptor(verifier, Set.copyOf(List.of(names)));
    }

    /** The caller of the gRPC call in the current {@link Context}. */
    public static Caller caller() {
        if (CALLER.get() instanceof Caller caller) {
            return caller;
        }
        throw new IllegalStateException("this call is public, or did not pass through GrpcInterceptor");
    }

    @Override
    public <Q, R> ServerCall.Listener<Q> interceptCall(ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
        MethodDescriptor<Q, R> method = call.getMethodDescriptor();
        if (publicNames.contains(method.getFullMethodName()) || method.getServiceName() != null && publicNames.contains(method.getServiceName())) {
            return next.startCall(call, headers);
        }
        Verdict verdict;
        if (CALLER.get() instanceof Caller caller && verifier.audience.equals(caller.claims().get("aud"))) {
            // An outer interceptor has counted the call.
            verdict = verifier.verifyAgain(caller);
        } else {
            verdict = verifier.verify(callOf(call, headers));
            // The method is named as a tool for the call log, but no tool limit was checked against its messages.
            verdict = verdict instanceof Caller caller && caller.claims().containsKey("tool_calls") ? verifier.verifyAgain(caller) : verdict;
        }
        return switch (verdict) {
            case Caller caller -> Contexts.interceptCall(Context.current().withValue(CALLER, caller), call, headers,
                    (_, _) -> new GrpcCall<>(call, caller).start(next, headers));
            case Refusal refusal -> {
                call.close(statusOf(refusal).withDescription(refusal.description()), GrpcCall.trailers(refusal.headers().get("Retry-After")));
                yield new ServerCall.Listener<>() {};
            }
        };
    }

    private static IncomingCall callOf(ServerCall<?, ?> call, Metadata headers) {
        var values = new ArrayList<String>();
        if (headers.containsKey(AUTHORIZATION)) {
            headers.getAll(AUTHORIZATION).forEach(values::add);
        }
        var incoming = IncomingCall.of("POST", "", Map.<String, List<String>>of("Authorization", values)::get)
                .withTool(call.getMethodDescriptor().getFullMethodName(), Map.of());
        try {
            SSLSession session = call.getAttributes().get(Grpc.TRANSPORT_ATTR_SSL_SESSION);
            return session == null ? incoming : incoming.withCertificate(session.getPeerCertificates()[0]);
        } catch (SSLPeerUnverifiedException noCertificate) {
            return incoming;
        }
    }

    private static Status statusOf(Refusal refusal) {
        return switch (refusal.status()) {
            case 400, 401 -> Status.UNAUTHENTICATED;
            case 403 -> Status.PERMISSION_DENIED;
            case 429 -> Status.RESOURCE_EXHAUSTED;
            default -> Status.UNAVAILABLE;
        };
    }
}
