package chancery

import (
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"math"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"

	pb "chancery/v1"
)

const (
	maxProofBytes = 4096
	maxProofAge   = 60      // In seconds, in either direction.
	maxProofs     = 1 << 20 // In each of the replay cache's two generations.
)

// proofClaims is the payload of a DPoP proof (RFC 9449 §4.2).
type proofClaims struct {
	ID        string `json:"jti"`
	Method    string `json:"htm"`
	URL       string `json:"htu"`
	Issued    int64  `json:"iat"`
	TokenHash string `json:"ath,omitempty"`
	Nonce     string `json:"nonce,omitempty"`
}

func tokenHash(token string) string {
	sum := sha256.Sum256([]byte(token))
	return base64URL.EncodeToString(sum[:])
}

// DPoPTokenSource is like [Client.TokenSource], but binds its tokens to a key that only this process
// has. [TokenSource.Transport] proves possession of the key in each request, so the service needs no
// client certificate, and the grant no `bearer`. gRPC does not support DPoP.
func (c *Client) DPoPTokenSource(request *MintRequest) *TokenSource {
	s := c.TokenSource(request)
	s.request.Bearer, s.isKeyBound = false, true
	return s
}

var proofSigner = sync.OnceValues(func() (jose.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	options := &jose.SignerOptions{EmbedJWK: true}
	return jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, options.WithType("dpop+jwt"))
})

func prove(claims proofClaims) (string, error) {
	signer, err := proofSigner()
	if err != nil {
		return "", err
	}
	claims.ID, claims.Issued = rand.Text(), time.Now().Unix()
	payload, _ := json.Marshal(claims)
	signed, err := signer.Sign(payload)
	if err != nil {
		return "", err
	}
	return signed.CompactSerialize()
}

// withProof returns a copy of the request that binds its token to this process's key.
func (c *Client) withProof(ctx context.Context, request *MintRequest) (_ *MintRequest, err error) {
	var nonce pb.NonceResponse
	if _, err := c.invokeEnrolled(ctx, pb.TokenService_Nonce_FullMethodName, &pb.NonceRequest{}, &nonce); err != nil {
		return nil, err
	}
	request = withLimits(request) // A copy.
	request.DpopProof, err = prove(proofClaims{Method: http.MethodPost, URL: nonce.GetUrl(), Nonce: nonce.GetNonce()})
	return request, err
}

// checkProof validates the request's DPoP proof. It returns the thumbprint of the key that signed
// the proof (nil if the proof is invalid), and an entry for the replay cache.
//
// The proof's URL is compared with the audience and the public URL, and not with the Host header,
// because whoever replays a stolen proof can set that header.
func (v *Verifier) checkProof(r *http.Request, token string) (key *[32]byte, entry [32]byte) {
	proofs := r.Header.Values("DPoP")
	if len(proofs) != 1 || len(proofs[0]) > maxProofBytes {
		return nil, entry
	}
	parts := strings.Split(proofs[0], ".")
	if len(parts) != 3 {
		return nil, entry
	}
	var reader claimReader
	header, claims, signature := reader.part(parts[0]), reader.part(parts[1]), reader.bytes(parts[2], 64)
	reader.text(header["typ"], func(typ string) bool { return strings.EqualFold(typ, "dpop+jwt") })
	id := reader.text(claims["jti"], func(id string) bool { return id != "" })
	reader.text(claims["htu"], func(signed string) bool {
		target := cmp.Or(r.RequestURI, r.URL.RequestURI())
		return isRequested(signed, v.audience, target) || isRequested(signed, v.publicURL, target)
	})
	wall, _ := v.now()
	number, _ := claims["iat"].(json.Number)
	issued, err := number.Float64()
	reader.require(err == nil && math.Abs(math.Floor(issued)-float64(wall.Unix())) <= maxProofAge)
	_, hasExtensions := header["crit"]
	reader.require(!hasExtensions && claims["htm"] == any(r.Method) && claims["ath"] == any(tokenHash(token)))
	var jwk jose.JSONWebKey
	text, _ := json.Marshal(header["jwk"])
	if reader.isMalformed || jwk.UnmarshalJSON(text) != nil ||
		!isSignedBy(jwk.Key, header["alg"], []byte(parts[0]+"."+parts[1]), signature) {
		return nil, entry
	}
	thumbprint, err := jwk.Thumbprint(crypto.SHA256)
	if err != nil {
		return nil, entry
	}
	return (*[32]byte)(thumbprint), sha256.Sum256([]byte(string(thumbprint) + id))
}

// replayCache remembers each proof for as long as it could be accepted.
type replayCache struct {
	mu         sync.Mutex
	young, old map[[32]byte]struct{}
	since      time.Duration
}

// take records a proof and returns the outcome: valid if the proof is new, invalidProof if it is a
// replay, and stale if the cache is full.
func (c *replayCache) take(entry [32]byte, now time.Duration) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.young == nil || now-c.since > (2*maxProofAge+1)*time.Second {
		c.young, c.old, c.since = map[[32]byte]struct{}{}, c.young, now
	}
	_, isYoung := c.young[entry]
	if _, isOld := c.old[entry]; isYoung || isOld {
		return reasonInvalidDpopProof
	}
	if len(c.young) >= maxProofs {
		return reasonStale
	}
	c.young[entry] = struct{}{}
	return valid
}
