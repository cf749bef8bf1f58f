package chancery

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"chancery/internal/testcluster"
)

func TestAPlatformClientRereadsItsTokenFileAndEnrolsAgainWhenItsInstanceEnds(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	c.Agent("billing")
	verifier := newVerifier(t, c.Service())
	public, key, _ := ed25519.GenerateKey(nil)
	os.WriteFile(c.Path("jwks.json"), must(json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: public}}})), 0o600)
	c.Run("platform", "put", "ci", "--issuer", "https://ci.test", "--audience", "chancery", "--key-set", "jwks.json", "--rule", "billing sub=job")
	access := c.Path("cluster.toml")
	os.WriteFile(access, []byte(c.Run("platform", "access", "--token-file", c.Path("job.jwt"))), 0o600)
	writeToken := func(subject, id string) {
		signer, now := must(jose.NewSigner(jose.SigningKey{Algorithm: jose.EdDSA, Key: key}, nil)), time.Now().Unix()
		claims := map[string]any{"iss": "https://ci.test", "aud": "chancery", "sub": subject, "jti": id, "iat": now, "exp": now + 600}
		os.WriteFile(c.Path("job.jwt"), []byte(must(jwt.Signed(signer).Claims(claims).Serialize())+"\n"), 0o600)
	}

	if _, err := NewPlatformClient(testContext(t), access); !strings.Contains(fmt.Sprint(err), "job.jwt") {
		t.Fatalf("without a token: %v", err)
	}
	writeToken("stranger", "1")
	if _, err := NewPlatformClient(testContext(t), access); Reason(err) == "" {
		t.Fatalf("with a token that matches no rule: %v", err)
	}
	writeToken("job", "2")
	client := must(NewPlatformClient(testContext(t), access))
	defer client.Close()
	instance := func() string {
		return strings.TrimPrefix(expect(t, verifier, mint(t, client, readRequest()).Value(), valid).sets[0], "instance@")
	}
	first := instance()

	writeToken("job", "3")
	c.Enforce("agent", "end-instance", first)
	second := instance()
	if second == first {
		t.Fatal("the ended instance still mints")
	}
	c.Enforce("suspend", "instance", second)
	if _, err := client.Mint(testContext(t), readRequest()); !IsStopped(err) {
		t.Fatalf("a suspended instance: %v", err)
	}
}

func TestAFailingPlatformTokenFunctionGivesAnErrorThatNamesTheCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		released := make(chan struct{})
		defer close(released)
		for want, get := range map[string]func(context.Context) (string, error){
			"it is empty":         func(context.Context) (string, error) { return "\n", nil },
			"cannot parse … here": func(context.Context) (string, error) { return "", errors.New("cannot parse eyJh.e30.c2ln here") },
			"not arrive in time":  func(context.Context) (string, error) { <-released; return "late", nil },
		} {
			if _, err := awaitToken(t.Context(), get); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	})
}
