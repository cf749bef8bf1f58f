package chancery

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"time"
)

// admission is a call whose handler is running. The handler's context has it, so that a nested
// check neither takes the call's DPoP proof for a replay, nor counts the call again.
type admission struct {
	call
	log       *callLog
	began     time.Time
	proofKey  *[32]byte
	isCounted atomic.Bool
}

type admissionKey struct{}

// admit verifies, throttles and reports one call. r is nil for gRPC. It returns the handler's
// context, and a function to call when the handler has returned.
func (v *Verifier) admit(ctx context.Context, authorization []string, conn *tls.ConnectionState, r *http.Request,
	method, tool string, scopes []string) (_ context.Context, done func(), _ *Error) {
	token, outcome := bearerToken(authorization)
	if outer, ok := ctx.Value(admissionKey{}).(*admission); ok && outer.claims.audience == v.audience && TokenFrom(ctx) == token {
		if _, outcome = v.verify(ctx, token, conn, outer.proofKey, scopes); outcome != valid {
			outer.log.refuse(outer, outer.tool, outcome)
			return nil, nil, refusal(outcome)
		}
		return ctx, func() {}, nil
	}

	a := &admission{method: method, tool: tool, outcome: outcome, log: &v.calls, began: time.Now()}
	if outcome == valid {
		a.claims, a.outcome = v.verify(ctx, token, conn, nil, scopes)
	} else if outcome == reasonKeyProofMissing && r != nil {
		var entry [32]byte
		a.outcome = reasonInvalidDpopProof
		if a.proofKey, entry = v.checkProof(r, token); a.proofKey != nil {
			// Verify the token first, so that only the holder of a valid token can add to the
			// replay cache.
			if a.claims, a.outcome = v.verify(ctx, token, conn, a.proofKey, scopes); a.outcome == valid {
				a.outcome = v.proofs.take(entry, uptime())
			}
		}
	}
	var wait time.Duration
	if a.outcome == valid {
		if wait = v.policy.take(a.claims, v.now); wait > 0 {
			a.outcome = reasonAgentThrottled
		}
	}
	a.isSeparate = v.policy.isSensitive.Load()
	if a.outcome != valid {
		v.calls.record(a.call)
		slog.DebugContext(ctx, "chancery: refused a call", "reason", a.outcome)
		err := refusal(a.outcome)
		err.RetryAfter = max(err.RetryAfter, wait)
		return nil, nil, err
	}
	v.calls.begin(a)
	claims := a.claims
	if claims.hasLimits { // All calls with this token share a.claims.
		claims = new(*claims)
		claims.admission = a
	}
	return context.WithValue(withCaller(ctx, claims, token), admissionKey{}, a), func() { v.calls.end(a) }, nil
}

// bearerToken reads the values of the Authorization header (RFC 6750 §2.1).
func bearerToken(values []string) (token, outcome string) {
	if len(values) == 0 {
		return "", reasonNoToken
	}
	scheme, token, _ := strings.Cut(values[0], " ")
	switch {
	case len(values) > 1:
		return "", reasonMalformed
	case strings.EqualFold(scheme, "Bearer"):
		return strings.TrimLeft(token, " "), valid
	case strings.EqualFold(scheme, "DPoP"):
		return strings.TrimLeft(token, " "), reasonKeyProofMissing
	}
	return "", reasonNoToken
}

// loggedTool returns the tool's name if the call log can hold it, and otherwise "".
func loggedTool(name string) string {
	if len(name) > 128 || !isVisible(name) {
		return ""
	}
	return strings.Clone(name)
}
