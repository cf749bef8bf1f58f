package chancery

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "chancery/v1"
)

// valid is the only outcome of validation that is not a reason code.
const valid = ""

const maxLifetime = 3599 // In seconds, whatever the cluster's settings.

// possession has the thumbprints of the TLS certificate and the DPoP key that the caller has proved
// it holds. Each may be nil.
type possession struct{ certificate, key *[32]byte }

// validator implements the algorithm in docs/guides/check-revocations.md, for one audience.
type validator struct {
	audience    string
	now         func() (wall time.Time, uptime time.Duration)
	cache       signatureCache
	checksTools bool
	current     atomic.Pointer[viewSnapshot]

	// Only the follower uses these. Checks see a change after publish.
	view  *view
	terms *pb.Terms
}

// viewSnapshot is the immutable state that a check reads, without a lock.
type viewSnapshot struct {
	view
	terms *pb.Terms // Nil until a node has answered.
}

// publish makes later checks use the follower's view. It must precede the ping that acknowledges
// the view's revision.
func (v *validator) publish() { v.current.Store(&viewSnapshot{v.view.freeze(), v.terms}) }

// validate returns the outcome, and the claims if the token's signature is known to be valid.
func (v *validator) validate(text string, proved possession) (*Claims, string) {
	if claims := v.cache.get(text); claims != nil {
		s := v.current.Load()
		if outcome := v.checkRecipient(s, claims, proved); outcome != valid {
			return claims, outcome
		}
		return claims, v.checkState(s, claims)
	}

	token, ok := parseToken(text)
	if !ok {
		return nil, reasonMalformed
	}
	key, outcome := v.keyFor(token.claims, proved)
	if key == nil {
		return nil, outcome
	}
	if !key.verifies(token) {
		return nil, reasonBadSignature
	}
	v.cache.put(text, token.claims)
	return token.claims, v.recheck(token.claims)
}

// keyFor returns the key that must have signed a new token, or else an outcome other than valid.
func (v *validator) keyFor(c *Claims, proved possession) (*signingKey, string) {
	s := v.current.Load()
	if outcome := v.checkRecipient(s, c, proved); outcome != valid {
		return nil, outcome
	}
	if key, _ := s.findKey(c); key != nil {
		return key, valid
	}
	return nil, v.checkState(s, c)
}

// recheck validates a token whose signature and recipient have been checked before.
func (v *validator) recheck(c *Claims) string {
	s := v.current.Load()
	if c.issuer != s.terms.GetIssuer() {
		return reasonWrongIssuer
	}
	return v.checkState(s, c)
}

// checkRecipient checks the token's issuer, audience and binding: steps 2 and 3 in
// docs/guides/check-revocations.md. It refuses request-bound tokens, which this package does not
// check.
func (v *validator) checkRecipient(s *viewSnapshot, c *Claims, proved possession) string {
	switch {
	case s.terms == nil:
		return reasonStale
	case c.issuer != s.terms.GetIssuer():
		return reasonWrongIssuer
	case c.audience != v.audience:
		return reasonWrongAudience
	case c.certificate != nil && proved.certificate == nil:
		return reasonProofMissing
	case c.certificate != nil && *c.certificate != *proved.certificate:
		return reasonProofMismatch
	case c.isSVID:
		return reasonOtherKind
	case c.key != nil && proved.key == nil:
		return reasonKeyProofMissing
	case c.key != nil && *c.key != *proved.key:
		return reasonKeyProofMismatch
	case c.isForRequest:
		return reasonForOneRequest
	}
	return valid
}

// checkState checks the token against the verifier's view: steps 4 and 6 to 13 in
// docs/guides/check-revocations.md. It also refuses tokens with tool limits, unless the verifier
// was created with WithToolLimits.
func (v *validator) checkState(s *viewSnapshot, c *Claims) string {
	key, outcome := s.findKey(c)
	if outcome != valid {
		return outcome
	}
	if outcome := s.checkRevocations(c, key, s.terms.GetTtlCapS()); outcome != valid {
		return outcome
	}
	wall, now := v.now()
	t := max(uint64(max(wall.Unix(), 0)), s.clock)
	switch {
	case t >= c.expires:
		return reasonExpired
	case c.issued > t && c.issued-t > s.terms.GetLeewayS():
		return reasonNotYetValid
	case key == nil:
		return reasonIssuerUnknown
	case c.rev > s.revision:
		return reasonRevisionUnknown
	case !s.isFresh(now):
		return reasonStale
	case !s.isRegistered(v.audience):
		return reasonOtherAudience
	case c.hasLimits && !v.checksTools:
		return reasonToolCallNotAllowed
	}
	return valid
}

// isRegistered reports whether the verifier's service is registered for its audience. An operator
// has no registration, and may verify tokens for any audience.
func (s *viewSnapshot) isRegistered(audience string) bool {
	service := s.terms.GetService()
	return service == nil || slices.Contains(service.GetAudiences(), audience)
}

// findKey looks the key up by the number in jti. An unknown key is nil, and is no refusal yet.
func (v *view) findKey(c *Claims) (*signingKey, string) {
	number := c.id.keyNumber()
	switch key := v.keys[number]; {
	case key != nil && !key.has(c.keyID):
		return nil, reasonWrongTokenID
	case key != nil && key.isRevoked:
		return nil, reasonIssuerRevoked
	case key != nil:
		return key, valid
	case uint64(number) < v.nextKey:
		return nil, reasonIssuerExpired
	}
	for _, other := range v.keys {
		if other.has(c.keyID) {
			return nil, reasonWrongTokenID
		}
	}
	return nil, valid
}

// checkRevocations is steps 6 to 10.
func (v *view) checkRevocations(c *Claims, key *signingKey, ttlCap uint64) string {
	switch {
	case key != nil && c.rev < key.openedAt:
		return reasonBeforeIssuer
	case key != nil && c.rev > key.retiredAt:
		return reasonAfterRetirement
	case v.isRevoked(c.id):
		return reasonTokenRevoked
	case len(c.owners) == 0:
		return reasonMalformed
	case c.expires-c.issued > min(ttlCap, maxLifetime):
		return reasonLifetimeExceedsCap
	}
	for _, group := range [...]struct {
		kind  string
		names []string
	}{{reasonAgentRevoked, c.agents}, {reasonOwnerRevoked, c.owners}, {reasonGrantSetRevoked, c.sets}, {reasonEverythingRevoked, []string{""}}} {
		for _, name := range group.names {
			if c.rev < v.watermark(subject{group.kind, name}) {
				return group.kind
			}
		}
	}
	for _, id := range c.ancestors {
		switch key := v.keys[id.keyNumber()]; {
		case key == nil && uint64(id.keyNumber()) < v.nextKey:
			return reasonAncestorIssuerExpired
		case key != nil && key.isRevoked:
			return reasonAncestorIssuerRevoked
		case v.isRevoked(id):
			return reasonAncestorRevoked
		case key == nil && c.rev <= v.revision, key != nil && key.openedAt > c.rev:
			return reasonAncestorIssuerNotOpen
		}
	}
	if c.rev < v.floor {
		return reasonBelowFloor
	}
	return valid
}

// cacheGenerationBytes limits the text of the tokens in each of the cache's two generations.
const cacheGenerationBytes = 8 << 20

// signatureCache holds the tokens whose signature has been verified, by their whole text. It needs
// no invalidation, because everything else is checked on each use (decision 0022).
type signatureCache struct {
	generations atomic.Pointer[cacheGenerations] // Nil while the cache is empty.

	mu    sync.Mutex // Only put takes it.
	bytes int
}

// cacheGenerations map a token's text to its *Claims. A sync.Map is read without a lock.
type cacheGenerations struct{ young, old *sync.Map }

func (c *signatureCache) get(token string) *Claims {
	g := c.generations.Load()
	if g == nil {
		return nil
	}
	found, isYoung := g.young.Load(token)
	if !isYoung {
		found, _ = g.old.Load(token)
	}
	claims, _ := found.(*Claims)
	if claims != nil && !isYoung {
		c.put(token, claims)
	}
	return claims
}

func (c *signatureCache) put(token string, claims *Claims) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g := c.generations.Load()
	if g == nil {
		g = &cacheGenerations{&sync.Map{}, &sync.Map{}}
	} else if c.bytes+len(token) > cacheGenerationBytes {
		g, c.bytes = &cacheGenerations{&sync.Map{}, g.young}, 0
	}
	g.young.Store(strings.Clone(token), claims)
	c.generations.Store(g)
	c.bytes += len(token)
}
