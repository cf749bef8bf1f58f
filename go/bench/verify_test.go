// Package bench compares the verifier with golang-jwt, on tokens from a real node.
package bench

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"chancery"
	"chancery/internal/testcluster"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// measure reports the CPU time of the whole process, which includes garbage collection and the
// verifier's background work, and is not inflated by other processes.
func measure(b *testing.B, check func(i int) error) {
	b.ResetTimer()
	began := cpuTime()
	for i := range b.N {
		if err := check(i); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(cpuTime()-began)/float64(b.N), "cpu-ns/op")
}

func publicKey(c *testcluster.Cluster) ed25519.PublicKey {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(c.Path("ledger/root.pem"))))
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	response := must(web.Get("https://" + c.Nodes[0].API + "/.well-known/jwks.json"))
	defer response.Body.Close()
	var jwks struct{ Keys []struct{ Crv, X string } }
	json.NewDecoder(response.Body).Decode(&jwks)
	for _, key := range jwks.Keys {
		if key.Crv == "Ed25519" {
			return must(base64.RawURLEncoding.DecodeString(key.X))
		}
	}
	return nil
}

func BenchmarkVerify(b *testing.B) {
	c := testcluster.Start(b, 1)
	agent, service := must(chancery.NewClient(c.Agent("billing"))), must(chancery.NewClient(c.Service()))
	defer agent.Close()
	defer service.Close()
	verifier := must(chancery.NewVerifier(b.Context(), service, testcluster.Audience))
	defer verifier.Close()
	mint := func() string {
		request := &chancery.MintRequest{Audience: testcluster.Audience, Scopes: []string{"ledger:read"}, Bearer: true}
		return must(agent.Mint(b.Context(), request)).Value()
	}
	token := mint()
	verify := func(token string) error {
		_, err := verifier.Verify(b.Context(), token, nil, "ledger:read")
		return err
	}

	b.Run("golang-jwt", func(b *testing.B) {
		key := publicKey(c)
		parser := jwt.NewParser(jwt.WithValidMethods([]string{"EdDSA"}), jwt.WithAudience(testcluster.Audience),
			jwt.WithIssuer("https://chancery.example.org"), jwt.WithExpirationRequired())
		measure(b, func(int) error {
			_, err := parser.ParseWithClaims(token, &jwt.RegisteredClaims{}, func(*jwt.Token) (any, error) { return key, nil })
			return err
		})
	})
	b.Run("known", func(b *testing.B) { measure(b, func(int) error { return verify(token) }) })
	b.Run("known-middleware", func(b *testing.B) {
		passed := 0
		handler := verifier.Protect(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { passed++ }), "ledger:read")
		request, response := httptest.NewRequest("GET", "/", nil), httptest.NewRecorder()
		request.Header.Set("Authorization", "Bearer "+token)
		measure(b, func(int) error { handler.ServeHTTP(response, request); return nil })
		if passed != b.N {
			b.Fatalf("%d of %d requests passed", passed, b.N)
		}
	})
	b.Run("new", func(b *testing.B) {
		tokens := make([]string, b.N)
		for i := range tokens {
			tokens[i] = mint()
		}
		measure(b, func(i int) error { return verify(tokens[i]) })
	})
}
