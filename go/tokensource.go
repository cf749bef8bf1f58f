package chancery

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// renewalTimeout is how long a caller waits for a renewal before it falls back to the old,
// unexpired token.
const renewalTimeout = time.Second

// maxSubjects limits a TokenSource's cache of exchanged tokens, which has one entry for each
// subject token.
const maxSubjects = 1024

// Token is a minted token. Printing or logging it shows only its ID.
type Token struct {
	// ID is the jti claim, by which an operator can revoke the token.
	ID string

	value          *string // A pointer, so that fmt cannot reach the text through an unexported field.
	sent, lifetime time.Duration
	source         *TokenSource
}

// Value returns the JWT, which is a secret.
func (t *Token) Value() string {
	if t.value == nil {
		return ""
	}
	return *t.value
}

// ExpiresIn returns the remaining lifetime. It does not depend on this machine's wall clock.
func (t *Token) ExpiresIn() time.Duration { return t.sent + t.lifetime - uptime() }

func (t *Token) String() string { return "token " + t.ID }

// TokenSource keeps a token for one request, and renews it while it is in use. It is safe for
// concurrent use, and needs no closing.
type TokenSource struct {
	client     *Client
	request    *MintRequest
	isKeyBound bool
	subjectOf  func(context.Context) string
	subject    *string // Set in the sources of bySubject.

	patience time.Duration // renewalTimeout, except in tests.

	mu       sync.Mutex
	token    *Token
	began    time.Duration // When the last mint began.
	mintAt   time.Duration // The uptime from which to mint again.
	minting  chan struct{} // Closed when the mint in flight ends; nil without one.
	err      error         // The outcome of the last mint.
	failures int
	rejected time.Duration // When a token was last discarded.

	bySubject map[[32]byte]*TokenSource
}

// TokenSource returns a source of tokens for the request. It mints on first use.
func (c *Client) TokenSource(request *MintRequest) *TokenSource {
	return &TokenSource{client: c, request: withLimits(request), patience: renewalTimeout}
}

// OnBehalfOf returns a source of delegated tokens. For each call, it gets a subject token from
// subjectToken and exchanges it (RFC 8693). In a handler, pass [TokenFrom] to call another service
// on behalf of the handler's caller.
func (s *TokenSource) OnBehalfOf(subjectToken func(context.Context) string) *TokenSource {
	return &TokenSource{client: s.client, request: s.request, isKeyBound: s.isKeyBound, subjectOf: subjectToken}
}

// forSubject gives each subject token its own source, so that no caller gets another's token.
func (s *TokenSource) forSubject(subject string) *TokenSource {
	key := sha256.Sum256([]byte(subject))
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.bySubject[key] == nil {
		if s.bySubject == nil || len(s.bySubject) >= maxSubjects {
			s.bySubject = map[[32]byte]*TokenSource{}
		}
		s.bySubject[key] = &TokenSource{client: s.client, request: s.request, isKeyBound: s.isKeyBound, subject: &subject, patience: renewalTimeout}
	}
	return s.bySubject[key]
}

// Token returns a cached or new token. It normally has more than half of its lifetime left, so that
// a stream opened with it does not soon end because the token expires.
//
// Once 35 to 45% of the lifetime has passed, the next call starts a renewal in the background. If a
// renewal fails or takes over a second, the old token is returned until it expires.
//
// After a failed mint, the source waits up to 15 seconds before it mints again. Meanwhile, calls
// return that mint's error if there is no cached token.
func (s *TokenSource) Token(ctx context.Context) (*Token, error) {
	if s.subjectOf != nil {
		if subject := s.subjectOf(ctx); subject != "" {
			return s.forSubject(subject).Token(ctx)
		}
		return nil, errors.New("chancery: the call has no subject token; pass the handler's context to it")
	}
	s.mu.Lock()
	// iat is rounded down, so a token expires up to a second before its lifetime has passed.
	if t := s.token; t != nil && t.ExpiresIn() <= min(2*time.Second, t.lifetime/2) {
		s.token = nil
	}
	if s.minting == nil && (uptime() >= s.mintAt || s.token == nil && s.err == nil) {
		s.minting, s.began = make(chan struct{}), uptime()
		go s.mint()
	}
	token, minting, err := s.token, s.minting, s.err
	wait := s.began + s.patience - uptime()
	isFailing := err != nil && s.began-s.mintAt < s.patience // A failure before an idle period does not count.
	s.mu.Unlock()
	var tooSlow <-chan time.Time
	switch {
	case token == nil && minting == nil:
		return nil, err
	case token == nil:
	case token.ExpiresIn() > token.lifetime/2, minting == nil, isFailing:
		return token, nil
	default:
		if deadline, ok := ctx.Deadline(); ok { // Leave time for the call itself.
			wait = min(wait, time.Until(deadline)/2)
		}
		tooSlow = time.After(wait)
	}
	select {
	case <-tooSlow:
	case <-ctx.Done():
		return nil, fmt.Errorf("chancery: no token was minted in time: %w", ctx.Err())
	case <-minting:
	}
	s.mu.Lock()
	token, err = s.token, s.err
	s.mu.Unlock()
	switch {
	case token != nil && (token.ExpiresIn() > 0 || token.lifetime <= 0):
		return token, nil
	case token == nil && err != nil:
		return nil, err
	}
	return s.Token(ctx) // The process was frozen, or another caller has already discarded the token.
}

// mint uses the client's context, because other callers wait for it if the first one gives up.
func (s *TokenSource) mint() {
	token, err := s.issue(s.client.ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err = err; err != nil {
		s.mintAt = uptime() + backoff(500*time.Millisecond, 15*time.Second, s.failures)
		s.failures++
	} else {
		s.token, s.failures, token.source = token, 0, s
		s.mintAt = token.sent + token.lifetime/100*time.Duration(35+rand.N(10))
	}
	close(s.minting)
	s.minting = nil
}

func (s *TokenSource) issue(ctx context.Context) (_ *Token, err error) {
	request := s.request
	if s.isKeyBound {
		if request, err = s.client.withProof(ctx, request); err != nil {
			return nil, err
		}
	}
	if s.subject != nil {
		return s.client.Exchange(ctx, *s.subject, request)
	}
	return s.client.Mint(ctx, request)
}

// discard drops a token that a service has rejected, and reports whether a retry would use another
// one. It drops at most one token a second, so a service that rejects all of them causes no flood.
func (s *TokenSource) discard(token *Token) bool {
	if s.subjectOf != nil {
		s = token.source
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.token == token && uptime()-s.rejected >= time.Second {
		s.token, s.rejected = nil, uptime()
	}
	return s.token != token
}
