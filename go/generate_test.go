package chancery

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/big"
	"slices"
	"time"

	pb "chancery/v1"
)

const (
	testIssuer = "https://chancery.example.org"
	testNow    = 1_800_000_000
	billingID  = "spiffe://example.org/billing"
)

// testKey signs tokens as the signing key with its number would.
type testKey struct {
	number  uint32
	ed25519 ed25519.PrivateKey
	p256    *ecdsa.PrivateKey
	public  *signingKey
}

func newTestKey(number uint32) *testKey {
	seed := bytes.Repeat([]byte{byte(number)}, 32)
	k := &testKey{number: number, ed25519: ed25519.NewKeyFromSeed(seed), p256: must(ecdsa.ParseRawPrivateKey(elliptic.P256(), seed))}
	k.public, _ = newSigningKey(k.opened(0).GetIssuerOpened())
	return k
}

func (k *testKey) opened(at uint64) *pb.ViewChange {
	return &pb.ViewChange{Change: &pb.ViewChange_IssuerOpened{IssuerOpened: &pb.IssuerOpened{
		Number: k.number, OpenedAt: at, Ed25519: k.ed25519[32:], P256: must(k.p256.PublicKey.Bytes()),
	}}}
}

func testID(number uint32, serial byte) (id tokenID) {
	binary.BigEndian.PutUint32(id[:], number)
	id[15] = serial
	return id
}

func encode(b []byte) string { return base64URL.EncodeToString(b) }

func (k *testKey) header(es256 bool) map[string]any {
	if es256 {
		return map[string]any{"alg": "ES256", "typ": "at+jwt", "kid": encode(k.public.p256ID[:])}
	}
	return map[string]any{"alg": "EdDSA", "typ": "at+jwt", "kid": encode(k.public.ed25519ID[:])}
}

func (k *testKey) claims() map[string]any {
	id := testID(k.number, 0)
	return map[string]any{
		"iss": testIssuer, "aud": audience, "sub": billingID, "client_id": billingID, "jti": encode(id[:]),
		"iat": testNow - 10, "exp": testNow + 290, "rev": 10, "own": []string{"payments"}, "scope": "ledger:read",
	}
}

func (k *testKey) sign(header, claims []byte, es256 bool) string {
	signed := encode(header) + "." + encode(claims)
	if !es256 {
		return signed + "." + encode(ed25519.Sign(k.ed25519, []byte(signed)))
	}
	digest := sha256.Sum256([]byte(signed))
	r, s, _ := ecdsa.Sign(rand.Reader, k.p256, digest[:])
	return signed + "." + encode(append(r.FillBytes(make([]byte, 32)), s.FillBytes(make([]byte, 32))...))
}

// token signs a valid token with further members, which are given as JSON text.
func (k *testKey) token(members string) string {
	claims := must(json.Marshal(k.claims()))
	if members != "" {
		claims = fmt.Appendf(claims[:len(claims)-1], ",%s}", members)
	}
	return k.sign(must(json.Marshal(k.header(false))), claims, false)
}

// signWithIdentity makes a signature whose R is the identity point. crypto/ed25519 accepts it.
func (k *testKey) signWithIdentity(signed string) string {
	littleEndian := func(b []byte) *big.Int {
		b = slices.Clone(b)
		slices.Reverse(b)
		return new(big.Int).SetBytes(b)
	}
	secret := sha512.Sum512(k.ed25519.Seed())
	secret[0] &= 248
	secret[31] = secret[31]&127 | 64
	r := append([]byte{1}, make([]byte, 31)...)
	challenge := sha512.Sum512(slices.Concat(r, k.ed25519[32:], []byte(signed)))
	order, _ := new(big.Int).SetString("7237005577332262213973186563042994240857116359379907606001950938285454250989", 10)
	s := new(big.Int).Mul(littleEndian(challenge[:]), littleEndian(secret[:32]))
	scalar := s.Mod(s, order).FillBytes(make([]byte, 32))
	slices.Reverse(scalar)
	return signed + "." + encode(append(r, scalar...))
}

// newTestValidator has a fresh view at revision 20, with these changes.
func newTestValidator(changes ...*pb.ViewChange) *validator {
	v := &validator{audience: audience, view: newView(clusterID{1, 1}), terms: &pb.Terms{Issuer: testIssuer, LeewayS: 2, TtlCapS: 900}}
	if err := v.view.apply(changes); err != nil {
		panic(err)
	}
	v.view.revision, v.view.asOf, v.view.maxAge = 20, time.Hour, 5*time.Second
	v.publish()
	v.setClock(testNow, 0)
	return v
}

// offlineVerifier has a fresh view with the key, and follows no node.
func offlineVerifier(key *testKey) *Verifier {
	from, v := newTestValidator(key.opened(5)), &Verifier{wake: make(chan struct{}, 1)}
	v.audience, v.view, v.terms, v.now = audience, from.view, from.terms, from.now
	v.publish()
	v.progress.Store(&progress{next: make(chan struct{})})
	return v
}

// setClock sets the wall clock, and how long after the uptime of one hour it is.
func (v *validator) setClock(wall int64, age time.Duration) {
	v.now = func() (time.Time, time.Duration) { return time.Unix(wall, 0), time.Hour + age }
}

func tokenRevoked(id tokenID) *pb.ViewChange {
	return &pb.ViewChange{Change: &pb.ViewChange_TokenRevoked{TokenRevoked: id[:]}}
}

// jsonChange is a change as GET /v1/revocations and the test vectors write it.
type jsonChange struct {
	Change, Ed25519, P256 string
	Issuer                uint32
	OpenedAt              uint64 `json:"opened_at"`
	RetiredAt             uint64 `json:"retired_at"`
	TokenID               string `json:"token_id"`
	Revision, Seconds     uint64
	Subject               struct {
		Agent, Owner string
		GrantSet     string `json:"grant_set"`
	}
}

func (c jsonChange) proto() *pb.ViewChange {
	unhex := func(text string) (b []byte) { fmt.Sscanf(text, "%x", &b); return b }
	change := &pb.ViewChange{}
	switch c.Change {
	case "issuer_opened":
		change.Change = &pb.ViewChange_IssuerOpened{IssuerOpened: &pb.IssuerOpened{
			Number: c.Issuer, OpenedAt: c.OpenedAt, Ed25519: unhex(c.Ed25519), P256: unhex(c.P256)}}
	case "issuer_retired":
		change.Change = &pb.ViewChange_IssuerRetired{IssuerRetired: &pb.IssuerRetired{Number: c.Issuer, RetiredAt: c.RetiredAt}}
	case "issuer_revoked":
		change.Change = &pb.ViewChange_IssuerRevoked{IssuerRevoked: c.Issuer}
	case "issuer_expired":
		change.Change = &pb.ViewChange_IssuerExpired{IssuerExpired: c.Issuer}
	case "token_revoked":
		return tokenRevoked(tokenID(must(base64URL.DecodeString(c.TokenID))))
	case "floor":
		change.Change = &pb.ViewChange_Floor{Floor: c.Revision}
	case "time":
		change.Change = &pb.ViewChange_Time{Time: c.Seconds}
	case "watermark":
		s := &pb.Subject{Subject: &pb.Subject_Everything{Everything: true}}
		switch {
		case c.Subject.Agent != "":
			s.Subject = &pb.Subject_Agent{Agent: c.Subject.Agent}
		case c.Subject.Owner != "":
			s.Subject = &pb.Subject_Owner{Owner: c.Subject.Owner}
		case c.Subject.GrantSet != "":
			s.Subject = &pb.Subject_GrantSet{GrantSet: c.Subject.GrantSet}
		}
		change.Change = &pb.ViewChange_Watermark{Watermark: &pb.Watermark{Subject: s, Revision: c.Revision}}
	}
	return change
}
