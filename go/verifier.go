package chancery

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	catchUpTimeout  = 2 * time.Second // How long a token that is newer than the view waits.
	maxCatchingUp   = 4096            // How many such tokens may wait.
	monitorInterval = 200 * time.Millisecond
	closeTimeout    = 3 * time.Second
)

// Verifier checks the tokens for one audience against its view, a local copy of the cluster's
// signing keys and revocations. Once the cluster reports a revocation as enforced at verifiers, the
// Verifier refuses the revoked tokens. It refuses all tokens while it cannot prove that its view is
// fresh.
//
// It does not enforce the restrictions of request-bound and single-use tokens, so it refuses those
// tokens. It also refuses tokens with tool limits, unless you pass [WithToolLimits]. It is safe for
// concurrent use.
type Verifier struct {
	validator
	client *Client
	maxAge time.Duration
	policy callPolicy
	calls  callLog
	proofs replayCache

	publicURL string // Empty without WithOrigin.

	wake        chan struct{} // Makes the follower reconsider when to ping.
	proofWanted atomic.Int64  // Waiting checks need a view that was complete after this uptime.
	catchingUp  atomic.Int32
	progress    atomic.Pointer[progress]
	pauses      pauses
	monitored   sync.Map // Of *monitor.

	isClosed  atomic.Bool
	closeOnce sync.Once
	closeErr  error
	cancel    context.CancelFunc
	followed  chan struct{} // Closed when the follower has returned.
	tasks     sync.WaitGroup
}

// progress is the follower's latest event: a pong, or the error that ended a stream.
type progress struct {
	err      error
	refusals int           // The number of consecutive streams that nodes have refused for good.
	next     chan struct{} // Closed at the next event.
}

// A VerifierOption configures [NewVerifier].
type VerifierOption func(*Verifier)

// WithMaxAge sets how long the verifier accepts tokens after it has lost contact with the cluster.
// The default and the upper limit are settings of the cluster, initially five seconds.
func WithMaxAge(age time.Duration) VerifierOption { return func(v *Verifier) { v.maxAge = age } }

// NewVerifier starts a verifier for the audience. The client needs the profile of a service that
// is registered with that audience.
//
// It waits until the view is fresh, for at most 30 seconds if ctx has no deadline. ctx limits only
// that wait: the verifier runs until [Verifier.Close].
func NewVerifier(ctx context.Context, client *Client, audience string, options ...VerifierOption) (*Verifier, error) {
	if !isAudience(audience) {
		return nil, fmt.Errorf("chancery: %q is not an audience; use one from `chancery service add`, without *", audience)
	}
	v := &Verifier{client: client, wake: make(chan struct{}, 1), followed: make(chan struct{})}
	v.audience, v.view = audience, newView(clusterID{})
	v.publish()
	v.now = func() (time.Time, time.Duration) { return time.Now(), uptime() }
	v.calls.audience, v.calls.client, v.calls.full = audience, client, make(chan struct{}, 1)
	v.progress.Store(&progress{err: errors.New("no node has answered"), next: make(chan struct{})})
	for _, option := range options {
		option(v)
	}
	if origin, _ := splitURL(v.publicURL); v.publicURL != "" && origin == "" {
		return nil, errors.New("chancery: WithOrigin needs a URL such as https://api.example/bank")
	}
	if v.maxAge != 0 && v.maxAge < time.Millisecond {
		return nil, fmt.Errorf("chancery: the maximum age %v is too short; use a few seconds", v.maxAge)
	}

	v.pauses.observe(uptime())
	var running context.Context
	running, v.cancel = context.WithCancel(client.ctx)
	v.tasks.Go(func() { defer close(v.followed); v.follow(running) })
	v.tasks.Go(func() { v.calls.report(running) })
	v.tasks.Go(func() { client.refreshAddresses(running) })
	v.tasks.Go(func() {
		for sleep(running, monitorInterval) {
			v.pauses.observe(uptime())
			v.endInvalid()
		}
		v.isClosed.Store(true)
		v.endInvalid()
	})
	if err := v.awaitReady(ctx, running); err != nil {
		v.cancel()
		v.tasks.Wait()
		return nil, fmt.Errorf("chancery: the verifier cannot follow the cluster: %w", err)
	}
	return v, nil
}

func (v *Verifier) awaitReady(ctx, running context.Context) error {
	ctx, cancel := withDefaultTimeout(ctx, 30*time.Second)
	defer cancel()
	for {
		latest := v.progress.Load()
		if v.Ready() {
			return v.checkRegistration()
		}
		if latest.refusals > 5 { // The first refusals may come from nodes that lack a new registration.
			return latest.err
		}
		select {
		case <-latest.next:
		case <-running.Done():
			return ErrClosed
		case <-ctx.Done():
			return errors.Join(latest.err, ctx.Err())
		}
	}
}

func (v *Verifier) checkRegistration() error {
	if !v.current.Load().isRegistered(v.audience) {
		return refusal(reasonOtherAudience)
	}
	return nil
}

func (v *Verifier) announce(err error) {
	latest := &progress{err: err, next: make(chan struct{})}
	var refusal *Error
	if errors.As(err, &refusal) && refusal.isFinal() {
		latest.refusals = v.progress.Load().refusals + 1
	}
	close(v.progress.Swap(latest).next)
}

// Ready reports whether the view is fresh, so that the verifier can accept tokens. Use it in a
// readiness check.
func (v *Verifier) Ready() bool {
	current := v.current.Load()
	_, now := v.now()
	return current.isFresh(now) && !v.isClosed.Load()
}

// Close stops accepting tokens, ends monitored streams, and sends the remaining calls to the call
// log. It takes at most three seconds, and returns an error if calls were lost.
func (v *Verifier) Close() error {
	v.closeOnce.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		v.isClosed.Store(true)
		v.endInvalid()
		notify(v.wake)
		select {
		case <-v.followed:
		case <-time.After(closeTimeout / 3):
		}
		v.cancel()
		v.tasks.Wait()
		if err := v.calls.send(ctx, false); err != nil {
			v.closeErr = fmt.Errorf("chancery: the last calls are missing from the call log: %w", err)
		}
	})
	return v.closeErr
}

// Verify checks a token, and that it has all of the scopes. conn is the TLS connection that the
// token arrived on, or nil: a certificate-bound token needs its client certificate. The error is
// always an [*Error].
//
// Verify neither applies throttles nor reports a call. [Verifier.Protect] and the interceptors do.
// Only Protect accepts DPoP-bound tokens.
func (v *Verifier) Verify(ctx context.Context, token string, conn *tls.ConnectionState, scopes ...string) (*Claims, error) {
	claims, outcome := v.verify(ctx, token, conn, nil, scopes)
	if outcome != valid {
		return nil, refusal(outcome)
	}
	return claims, nil
}

// verify also returns the claims of a refused token, if its signature is valid.
func (v *Verifier) verify(ctx context.Context, token string, conn *tls.ConnectionState, key *[32]byte, scopes []string) (*Claims, string) {
	proved := possession{key: key}
	if conn != nil && len(conn.PeerCertificates) > 0 {
		sum := sha256.Sum256(conn.PeerCertificates[0].Raw)
		proved.certificate = &sum
	}
	claims, outcome := v.validate(token, proved)
	if outcome == reasonStale || isBehind(outcome) && !v.Ready() {
		v.awaitRefresh(ctx)
		claims, outcome = v.validate(token, proved)
	}
	if isBehind(outcome) {
		claims, outcome = v.catchUp(ctx, token, proved)
	}
	if v.isClosed.Load() {
		return claims, reasonStale
	}
	for _, scope := range scopes {
		if outcome == valid && !claims.HasScope(scope) {
			outcome = reasonInsufficientScope
		}
	}
	return claims, outcome
}

// isBehind reports whether the view is older than the token. Such an outcome becomes a refusal once the
// view is known to be complete.
func isBehind(outcome string) bool {
	return outcome == reasonIssuerUnknown || outcome == reasonRevisionUnknown
}

// catchUp waits for a view that can decide on a newer token. The node may lag, so an unknown key
// or revision is refused only by a view that has everything committed before this call. All
// waiting checks share the same pings.
func (v *Verifier) catchUp(ctx context.Context, token string, proved possession) (*Claims, string) {
	defer v.catchingUp.Add(-1)
	if v.catchingUp.Add(1) > maxCatchingUp || !v.Ready() { // Requests must not pile up in an outage.
		return nil, reasonStale
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	_, since := v.now()
	for wanted := v.proofWanted.Load(); wanted < int64(since); wanted = v.proofWanted.Load() {
		v.proofWanted.CompareAndSwap(wanted, int64(since))
	}
	notify(v.wake)
	for {
		latest := v.progress.Load()
		isComplete := v.current.Load().asOf > since
		claims, outcome := v.validate(token, proved)
		if isComplete && outcome == reasonRevisionUnknown {
			slog.Error("chancery: a validly signed token names a revision that was never committed; "+
				"its signing key may be compromised", "token_id", claims.TokenID())
		}
		if isComplete || !isBehind(outcome) {
			return claims, outcome
		}
		select {
		case <-latest.next:
		case <-ctx.Done():
			return claims, reasonStale
		}
	}
}

type monitor struct {
	claims *Claims
	cancel context.CancelCauseFunc
}

// Monitor returns a context that is cancelled when the token with these claims is revoked or
// expires, or the view becomes stale. [context.Cause] then returns an [*Error]. A revocation is
// not enforced at verifiers until the context has been cancelled.
//
// Use it for long HTTP responses, such as event streams. Call cancel when the work has ended.
func (v *Verifier) Monitor(ctx context.Context, claims *Claims) (_ context.Context, cancel context.CancelFunc) {
	ctx, cancelCause := context.WithCancelCause(ctx)
	m := &monitor{claims, cancelCause}
	v.monitored.Store(m, nil)
	context.AfterFunc(ctx, func() { v.monitored.Delete(m) })
	if err := v.stillValid(claims); err != nil { // It may have been revoked before it was stored.
		cancelCause(err)
	}
	return ctx, func() { cancelCause(nil) }
}

func (v *Verifier) stillValid(claims *Claims) *Error {
	if claims == nil {
		return refusal(reasonNoToken)
	}
	switch outcome := v.recheck(claims); {
	case v.isClosed.Load() || isBehind(outcome): // The view was discarded.
		return refusal(reasonStale)
	case outcome != valid:
		return refusal(outcome)
	}
	return nil
}

func (v *Verifier) endInvalid() {
	for key := range v.monitored.Range {
		m := key.(*monitor)
		if err := v.stillValid(m.claims); err != nil {
			m.cancel(err)
		}
	}
}

// refusal builds the error for a reason code. A service's callers see the message and the remedy.
// Both are the same for revoked and expired tokens, so that a thief cannot tell that a token was
// revoked.
func refusal(reason string) *Error {
	e := &Error{Code: codes.Unauthenticated, Reason: reason, Message: "the token is not accepted"}
	switch reason {
	case reasonNoToken:
		e.Message, e.Remedy = "the request has no token", "send one as `Authorization: Bearer TOKEN`"
	case reasonInsufficientScope:
		e.Code, e.Message, e.Remedy = codes.PermissionDenied, "the token lacks a required scope", "mint a token with that scope"
	case reasonAgentThrottled:
		e.Code, e.Message, e.Remedy = codes.ResourceExhausted, "the agent is throttled", "try again later"
	case reasonStale:
		e.Code, e.Message, e.RetryAfter = codes.Unavailable, "this service cannot verify tokens at the moment", time.Second
		e.Remedy = "try again, and check that the service can reach a node"
	case reasonMalformed:
		e.Remedy = "send exactly one Chancery token, unchanged, as `Authorization: Bearer TOKEN`"
	case reasonWrongIssuer, reasonBadSignature, reasonWrongTokenID, reasonIssuerUnknown:
		e.Remedy = "mint one at the cluster that this service uses"
	case reasonWrongAudience:
		e.Remedy = "mint one for this service's audience"
	case reasonOtherAudience:
		e.Message = "this service is not registered for its audience"
		e.Remedy = "an operator can add it with `chancery service update NAME --audience URL`"
	case reasonProofMissing, reasonProofMismatch:
		e.Remedy = "present the TLS client certificate that the token is bound to, or mint a bearer token"
	case reasonKeyProofMissing, reasonKeyProofMismatch, reasonInvalidDpopProof:
		e.Remedy = "send it over HTTP with a new DPoP proof of the key that it is bound to"
	case reasonForOneRequest:
		e.Remedy = "mint one that is not bound to a request, which this service does not check"
	case reasonToolCallNotAllowed:
		e.Code, e.Remedy = codes.PermissionDenied, "mint one without tool limits, which this service does not check"
	case reasonOtherKind:
		e.Remedy = "send an access token, not a JWT-SVID"
	case reasonNotYetValid:
		e.Remedy = "it was issued in the future, so check the clocks of this service and of the nodes"
	default:
		e.Remedy = "mint a new one, or ask an operator if that is refused"
	}
	return e
}
