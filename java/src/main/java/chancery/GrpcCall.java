package chancery;

import io.grpc.Context;
import io.grpc.ForwardingServerCall.SimpleForwardingServerCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.Status;

/**
 * An accepted gRPC call, which ends with a status when its caller is stopped. To the handler, that looks like a
 * cancellation by the client. Writes are synchronized, because another thread watches a stream's token.
 */
final class GrpcCall<Q, R> extends SimpleForwardingServerCall<Q, R> {
    private static final Metadata.Key<String> RETRY_AFTER = Metadata.Key.of("retry-after", Metadata.ASCII_STRING_MARSHALLER);
    private static final String INVALID = "the token is no longer valid: get a new one, or ask an operator if that is refused";

    private final Caller caller;
    private final boolean isStream;
    private boolean isClosed;
    private volatile boolean isStopped;

    GrpcCall(ServerCall<Q, R> call, Caller caller) {
        super(call);
        this.caller = caller;
        this.isStream = call.getMethodDescriptor().getType() != MethodType.UNARY;
    }

    static Metadata trailers(String retryAfter) {
        var trailers = new Metadata();
        if (retryAfter != null) {
            trailers.put(RETRY_AFTER, retryAfter);
        }
        return trailers;
    }

    Listener<Q> start(ServerCallHandler<Q, R> next, Metadata headers) {
        if (isStream) {
            // gRPC cancels the context however the call ends. Interrupting the watcher would look like a node's failure.
            Context context = Context.current();
            Thread.startVirtualThread(() -> stopAt(() -> caller.watch(context::isCancelled)));
        }
        try {
            return guarded(next.startCall(this, headers));
        } catch (RuntimeException error) {
            stopOrThrow(error);
            return new Listener<>() {};
        }
    }

    private Listener<Q> guarded(Listener<Q> handler) {
        return new Listener<>() {
            @Override
            public void onMessage(Q message) {
                deliver(() -> handler.onMessage(message));
            }

            @Override
            public void onHalfClose() {
                deliver(handler::onHalfClose);
            }

            @Override
            public void onReady() {
                stopAt(handler::onReady);
            }

            @Override
            public void onCancel() {
                handler.onCancel();
            }

            @Override
            public void onComplete() {
                if (isStopped) {
                    handler.onCancel();
                } else {
                    handler.onComplete();
                }
            }
        };
    }

    /** Checks the token first, because a client can open a call, and send its message after a stop. */
    private void deliver(Runnable event) {
        stopAt(caller::checkUnexpired);
        stopAt(event);
    }

    /** Runs {@code work} unless the call is stopped, and stops the call if the work fails in {@link Caller#check}. */
    private void stopAt(Runnable work) {
        try {
            if (!isStopped) {
                work.run();
            }
        } catch (RuntimeException error) {
            stopOrThrow(error);
        }
    }

    private void stopOrThrow(RuntimeException error) {
        if (!isStop(error)) {
            throw error;
        }
        stop();
    }

    private boolean isStop(Throwable error) {
        return caller.ended() != null && Refusal.of(error).isPresent();
    }

    private synchronized void stop() {
        if (!isClosed) {
            isClosed = isStopped = true;
            boolean isStale = Reasons.STALE.equals(caller.ended());
            String why = isStale ? "tokens cannot be checked at the moment: try again" : INVALID;
            // Clients may repeat a unary call after the other two codes, and it may have had an effect.
            Status status = !isStream ? Status.ABORTED : isStale ? Status.UNAVAILABLE : Status.UNAUTHENTICATED;
            super.close(status.withDescription(why), trailers(isStream && isStale ? "1" : null));
        }
    }

    @Override
    public synchronized void close(Status status, Metadata trailers) {
        if (isStop(status.getCause())) {
            stop();
        } else if (!isStopped) {
            isClosed = true;
            super.close(status, trailers);
        }
    }

    @Override
    public synchronized void sendHeaders(Metadata headers) {
        if (!isStopped) {
            super.sendHeaders(headers);
        }
    }

    @Override
    public synchronized void sendMessage(R message) {
        if (!isStopped) {
            super.sendMessage(message);
        }
    }

    @Override
    public boolean isCancelled() {
        return isStopped || super.isCancelled();
    }
}
