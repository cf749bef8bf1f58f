package chancery

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
)

// publicText is what the caller of a service learns about a refusal.
func (e *Error) publicText() string { return e.Message + ": " + e.Remedy }

// knownMethods are the HTTP methods that are reported, so that a caller cannot fill the buffer.
var knownMethods = []string{"GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS", "CONNECT", "TRACE"}

// Protect passes on only the requests whose token is valid and has all of the scopes. It applies
// throttles, and reports each request to the call log. The handler finds the caller with
// [ClaimsFrom]. Nest it to require further scopes on some routes: the request still counts once.
//
// Other requests get 401, 403 without a scope or with tool limits, 429 when throttled, or 503 while
// the view is stale. A token is checked when its request arrives; use [Verifier.Monitor] for long
// responses.
func (v *Verifier) Protect(next http.Handler, scopes ...string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		method := ""
		if slices.Contains(knownMethods, r.Method) {
			method = strings.Clone(r.Method) // It may share memory with the request line.
		}
		authorization := r.Header.Values("Authorization")
		ctx, done, err := v.admit(r.Context(), authorization, r.TLS, r, method, "", scopes)
		if err == nil {
			defer done()
			next.ServeHTTP(w, r.WithContext(ctx))
			return
		}
		code, challenge := http.StatusUnauthorized, "Bearer "
		if _, outcome := bearerToken(authorization); outcome == reasonKeyProofMissing {
			challenge = `DPoP algs="ES256 EdDSA Ed25519", ` // RFC 9449 §7.1
		}
		switch err.Reason {
		case reasonNoToken:
			w.Header().Set("WWW-Authenticate", "Bearer")
		case reasonInsufficientScope:
			code = http.StatusForbidden
			w.Header().Set("WWW-Authenticate", challenge+fmt.Sprintf(`error="insufficient_scope", scope=%q`, strings.Join(scopes, " ")))
		case reasonToolCallNotAllowed:
			code = http.StatusForbidden
		case reasonInvalidDpopProof:
			w.Header().Set("WWW-Authenticate", challenge+`error="invalid_dpop_proof"`)
		case reasonAgentThrottled:
			code = http.StatusTooManyRequests
		case reasonStale:
			code = http.StatusServiceUnavailable
		default:
			w.Header().Set("WWW-Authenticate", challenge+`error="invalid_token"`)
		}
		if err.RetryAfter > 0 {
			w.Header().Set("Retry-After", strconv.Itoa(int((err.RetryAfter+time.Second-1)/time.Second)))
		}
		http.Error(w, err.publicText(), code)
	})
}

// ServerOptions returns options for [grpc.NewServer] that install both of the verifier's
// interceptors, so that every method requires a token with all of the scopes.
func (v *Verifier) ServerOptions(scopes ...string) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(v.UnaryInterceptor(scopes...)),
		grpc.ChainStreamInterceptor(v.StreamInterceptor(scopes...)),
	}
}

// UnaryInterceptor is [Verifier.Protect] for unary gRPC methods. It refuses calls with
// UNAUTHENTICATED, PERMISSION_DENIED, RESOURCE_EXHAUSTED or UNAVAILABLE.
func (v *Verifier) UnaryInterceptor(scopes ...string) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		ctx, end, err := v.admitRPC(ctx, info.FullMethod, scopes)
		if err != nil {
			return nil, err
		}
		defer end()
		return handler(ctx, request)
	}
}

// StreamInterceptor is [Verifier.UnaryInterceptor] for streams. A stream counts as one call. It
// ends when its token is revoked or expires, or the view becomes stale, and no message passes in
// either direction after that. The handler's context is then cancelled.
func (v *Verifier) StreamInterceptor(scopes ...string) grpc.StreamServerInterceptor {
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		ctx, end, err := v.admitRPC(stream.Context(), info.FullMethod, scopes)
		if err != nil {
			return err
		}
		defer end()
		ctx, cancel := v.Monitor(ctx, ClaimsFrom(ctx))
		defer cancel()
		guarded := &guardedStream{stream, ctx, v}
		if err := guarded.check(); err != nil {
			return err
		}

		// Only returning from the interceptor interrupts a handler that is blocked in Recv or Send,
		// so the handler gets its own goroutine. Its panics go to the outer interceptors.
		done, abandoned := make(chan func() error), make(chan struct{})
		go func() {
			var err error = status.Error(codes.Internal, "the handler exited")
			defer func() {
				result, panicked := func() error { return err }, recover()
				if panicked != nil {
					panicked = fmt.Errorf("%v\n\n%s", panicked, debug.Stack())
					result = func() error { panic(panicked) }
				}
				select {
				case done <- result:
				case <-abandoned:
					if panicked != nil {
						slog.Error("chancery: a handler panicked after its stream had ended", "panic", panicked)
					}
				}
			}()
			err = handler(server, guarded)
		}()
		select {
		case result := <-done:
			if err := result(); ctx.Err() == nil || guarded.cause() == nil {
				return err
			}
		case <-ctx.Done():
			if guarded.cause() == nil { // The client has gone, which interrupts the handler.
				return (<-done)()
			}
			close(abandoned)
		}
		return guarded.cause()
	}
}

func (v *Verifier) admitRPC(ctx context.Context, method string, scopes []string) (context.Context, func(), error) {
	var conn *tls.ConnectionState
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			conn = &info.State
		}
	}
	tool, authorization := loggedTool(strings.TrimPrefix(method, "/")), metadata.ValueFromIncomingContext(ctx, "authorization")
	ctx, done, err := v.admit(ctx, authorization, conn, nil, http.MethodPost, tool, scopes)
	if err != nil {
		return nil, nil, err.publicStatus()
	}
	return ctx, done, nil
}

func (e *Error) publicStatus() error {
	s := status.New(e.Code, e.publicText())
	if e.RetryAfter > 0 {
		if detailed, err := s.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(e.RetryAfter)}); err == nil {
			s = detailed
		}
	}
	return s.Err()
}

// guardedStream validates its token again for each message.
type guardedStream struct {
	grpc.ServerStream
	ctx      context.Context
	verifier *Verifier
}

func (s *guardedStream) Context() context.Context { return s.ctx }

// cause returns the status for a stream that the verifier has ended, and nil for any other.
func (s *guardedStream) cause() error {
	if err, ok := context.Cause(s.ctx).(*Error); ok {
		return err.publicStatus()
	}
	return nil
}

func (s *guardedStream) check() error {
	if err := s.verifier.stillValid(ClaimsFrom(s.ctx)); err != nil {
		return err.publicStatus()
	}
	return s.cause()
}

func (s *guardedStream) SendMsg(message any) error {
	if err := s.check(); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(message)
}

func (s *guardedStream) RecvMsg(message any) error {
	if err := s.ServerStream.RecvMsg(message); err != nil {
		return err
	}
	return s.check()
}
