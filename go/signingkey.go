package chancery

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"math/big"
	"slices"

	pb "chancery/v1"
)

// signingKey is what the API calls an issuer: a node's numbered set of public keys. It is
// immutable once it is in a view.
type signingKey struct {
	ed25519           ed25519.PublicKey
	p256              *ecdsa.PublicKey // Nil for a key that signs only with EdDSA.
	ed25519ID, p256ID [32]byte         // RFC 7638 thumbprints.
	openedAt          uint64
	retiredAt         uint64 // math.MaxUint64 while the key signs.
	isRevoked         bool
}

func newSigningKey(opened *pb.IssuerOpened) (*signingKey, bool) {
	k := &signingKey{ed25519: opened.GetEd25519(), openedAt: opened.GetOpenedAt(), retiredAt: math.MaxUint64}
	if len(k.ed25519) != ed25519.PublicKeySize || hasSmallOrder(k.ed25519) {
		return nil, false
	}
	encode := base64URL.EncodeToString
	k.ed25519ID = sha256.Sum256(fmt.Appendf(nil, `{"crv":"Ed25519","kty":"OKP","x":%q}`, encode(k.ed25519)))
	if point := opened.GetP256(); len(point) > 0 {
		var err error
		if k.p256, err = ecdsa.ParseUncompressedPublicKey(elliptic.P256(), point); err != nil {
			return nil, false
		}
		k.p256ID = sha256.Sum256(fmt.Appendf(nil, `{"crv":"P-256","kty":"EC","x":%q,"y":%q}`, encode(point[1:33]), encode(point[33:])))
	}
	return k, true
}

func (k *signingKey) has(keyID [32]byte) bool {
	return keyID == k.ed25519ID || k.p256 != nil && keyID == k.p256ID
}

// verifies checks the signature. The key decides the algorithm, and the header must agree.
func (k *signingKey) verifies(t *unverifiedToken) bool {
	if t.claims.keyID == k.ed25519ID {
		return isSignedBy(k.ed25519, t.algorithm, []byte(t.signed), t.signature)
	}
	return k.has(t.claims.keyID) && isSignedBy(k.p256, t.algorithm, []byte(t.signed), t.signature)
}

// isSignedBy verifies a signature of 64 bytes. go-jose lacks the algorithm Ed25519 (RFC 9864).
func isSignedBy(key, algorithm any, signed, signature []byte) bool {
	switch key := key.(type) {
	case ed25519.PublicKey:
		return (algorithm == "EdDSA" || algorithm == "Ed25519") &&
			!hasSmallOrder(key) && !hasSmallOrder(signature[:32]) && ed25519.Verify(key, signed, signature)
	case *ecdsa.PublicKey:
		digest := sha256.Sum256(signed)
		return algorithm == "ES256" && key.Curve == elliptic.P256() &&
			ecdsa.Verify(key, digest[:], new(big.Int).SetBytes(signature[:32]), new(big.Int).SetBytes(signature[32:]))
	}
	return false
}

// hasSmallOrder recognizes the eight points that crypto/ed25519 accepts and nodes refuse.
func hasSmallOrder(point []byte) bool {
	return slices.Contains([]string{
		"0100000000000000000000000000000000000000000000000000000000000000",
		"ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
		"0000000000000000000000000000000000000000000000000000000000000000",
		"0000000000000000000000000000000000000000000000000000000000000080",
		"26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
		"26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc85",
		"c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
		"c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
	}, hex.EncodeToString(point))
}
