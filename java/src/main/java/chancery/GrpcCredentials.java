package chancery;

import io.grpc.CallCredentials;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Grpc;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.SecurityLevel;
import io.grpc.Status;
import java.net.InetSocketAddress;
import java.util.concurrent.Executor;

/**
 * Adds bearer tokens to gRPC calls, without blocking any of the application's threads.
 *
 * <p>Install it as an interceptor. It then also discards a token that gets {@code UNAUTHENTICATED}, which
 * plain {@link CallCredentials} cannot see.
 */
public final class GrpcCredentials extends CallCredentials implements ClientInterceptor {
    private static final Metadata.Key<String> AUTHORIZATION = Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

    private final TokenSource tokens;
    private final boolean allowsPlaintext;
    /** The last token that was sent. The interceptor makes a copy of these credentials for each call. */
    private volatile String sent;

    /** Sends tokens only over TLS, or to this machine. The agent's grant needs {@code bearer}. */
    public GrpcCredentials(TokenSource tokens) {
        this(tokens.bearer(), false);
    }

    private GrpcCredentials(TokenSource tokens, boolean allowsPlaintext) {
        this.tokens = tokens;
        this.allowsPlaintext = allowsPlaintext;
    }

    /** Returns credentials that send tokens without TLS, for a service mesh that encrypts the traffic. */
    public GrpcCredentials withPlaintext() {
        return new GrpcCredentials(tokens, true);
    }

    @Override
    public void applyRequestMetadata(RequestInfo request, Executor unused, MetadataApplier applier) {
        boolean isRemote = request.getTransportAttrs().get(Grpc.TRANSPORT_ATTR_REMOTE_ADDR) instanceof InetSocketAddress peer
                && (peer.isUnresolved() || !peer.getAddress().isLoopbackAddress());
        if (isRemote && request.getSecurityLevel() != SecurityLevel.PRIVACY_AND_INTEGRITY && !allowsPlaintext) {
            applier.fail(Status.UNAUTHENTICATED.withDescription("a token is not sent to " + request.getAuthority() + " without TLS"));
        } else if (tokens.fresh() instanceof String token) {
            apply(token, applier);
        } else {
            Thread.startVirtualThread(() -> {
                try {
                    apply(tokens.token(), applier);
                } catch (RuntimeException error) {
                    applier.fail(statusOf(error).withDescription(error.getMessage()).withCause(error));
                }
            });
        }
    }

    private void apply(String token, MetadataApplier applier) {
        sent = token;
        var headers = new Metadata();
        headers.put(AUTHORIZATION, "Bearer " + token);
        applier.apply(headers);
    }

    private static Status statusOf(RuntimeException error) {
        return !(error instanceof ChanceryException it) ? Status.INTERNAL : switch (it.kind()) {
            case THROTTLED -> Status.RESOURCE_EXHAUSTED;
            case UNAVAILABLE -> Status.UNAVAILABLE;
            case STOPPED, REFUSED -> Status.PERMISSION_DENIED;
        };
    }

    @Override
    public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        var credentials = new GrpcCredentials(tokens, allowsPlaintext);
        return new SimpleForwardingClientCall<>(next.newCall(method, options.withCallCredentials(credentials))) {
            @Override
            public void start(Listener<R> listener, Metadata headers) {
                super.start(new SimpleForwardingClientCallListener<>(listener) {
                    @Override
                    public void onClose(Status status, Metadata trailers) {
                        if (status.getCode() == Status.Code.UNAUTHENTICATED) {
                            tokens.discard(credentials.sent);
                        }
                        super.onClose(status, trailers);
                    }
                }, headers);
            }
        };
    }
}
