package chancery

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"
)

// counted takes the calls that wait to be reported, by "outcome tool".
func counted(v *Verifier) map[string]int {
	counts := map[string]int{}
	for c, n := range v.calls.take(awaitHandler).counts {
		counts[c.outcome+" "+c.tool] += int(n.count)
	}
	return counts
}

// provedRequest has a token that is bound to the key's Ed25519 half, and a proof for signed.
func provedRequest(key *testKey, target, signed string) *http.Request {
	token := key.token(fmt.Sprintf(`"cnf":{"jkt":%q}`, encode(key.public.ed25519ID[:])))
	jwk := map[string]any{"kty": "OKP", "crv": "Ed25519", "x": encode(key.public.ed25519)}
	header := map[string]any{"typ": "dpop+jwt", "alg": "Ed25519", "jwk": jwk}
	id := sha256.Sum256([]byte(target + signed))
	claims := proofClaims{ID: encode(id[:]), Method: "GET", URL: signed, Issued: testNow, TokenHash: tokenHash(token)}
	r := httptest.NewRequest("GET", target, nil)
	r.Header.Set("Authorization", "DPoP "+token)
	r.Header.Set("DPoP", key.sign(must(json.Marshal(header)), must(json.Marshal(claims)), false))
	return r
}

func statusOf(handler http.Handler, r *http.Request) int {
	recorder := httptest.NewRecorder()
	handler.ServeHTTP(recorder, r)
	return recorder.Code
}

func TestNestedProtectionCountsACallOnce(t *testing.T) {
	key := newTestKey(1)
	v := offlineVerifier(key)
	// This throttle allows one call at a time.
	v.policy.replace(throttlePolicy(5, billingID, 1), audience)
	allowed := v.Protect(http.StripPrefix("/v1", v.Protect(whoAmI, "ledger:read")))
	request := provedRequest(key, "/v1/a", audience+"/a")
	if first, replayed := statusOf(allowed, request), statusOf(allowed, request); first != 200 || replayed != 401 {
		t.Errorf("got %d, and %d for the replay", first, replayed)
	}
	v.policy.buckets.Store(nil)
	if code := statusOf(v.Protect(v.Protect(whoAmI, "ledger:write")), provedRequest(key, "/v1/b", audience+"/b")); code != 403 {
		t.Errorf("got %d without the inner scope", code)
	}
	if got, want := counted(v), map[string]int{" ": 1, reasonInvalidDpopProof + " ": 1, reasonInsufficientScope + " ": 1}; !maps.Equal(got, want) {
		t.Errorf("recorded %v", got)
	}
}

func TestAProofNamesTheAudienceOrThePublicURL(t *testing.T) {
	key := newTestKey(1)
	v := offlineVerifier(key)
	WithOrigin("https://api.example/bank/")(v)
	for _, c := range []struct {
		target, signed string
		want           int
	}{
		{"/balance", "https://api.example/bank/balance", 200},
		{"/bank/balance", "https://api.example/bank/balance", 200},
		{"/", "https://api.example/bank", 200},
		{"/health", "https://api.example/health", 200},
		{"/v1/balance", audience + "/balance", 200},
		{"/bank/balance", "https://api.example/bank/bank/balance", 401},
		{"/balance", "https://api.example/v1/balance", 401},
		{"/balance", "/balance", 401},
	} {
		if got := statusOf(v.Protect(whoAmI), provedRequest(key, c.target, c.signed)); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestAHandlersToolRefusalIsRecordedAsRefused(t *testing.T) {
	key := newTestKey(1)
	v := offlineVerifier(key)
	WithToolLimits()(v)
	handler := v.Protect(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		ClaimsFrom(r.Context()).CheckTool(ToolCall{Tool: r.URL.Path[1:]})
	}))
	for _, tool := range []string{"weather", "pay", "weather"} {
		r := httptest.NewRequest("GET", "/"+tool, nil)
		r.Header.Set("Authorization", "Bearer "+key.token(`"authorization_details":[{"type":"tool_call","tool":"weather"}]`))
		statusOf(handler, r)
	}
	if got, want := counted(v), map[string]int{" ": 2, reasonToolCallNotAllowed + " pay": 1}; !maps.Equal(got, want) {
		t.Errorf("recorded %v", got)
	}
}

// A call that needs one of these locks deadlocks, and the test times out.
func TestAKnownTokenTakesNoLock(t *testing.T) {
	key := newTestKey(1)
	v, r := offlineVerifier(key), httptest.NewRequest("GET", "/", nil)
	r.Header.Set("Authorization", "Bearer "+key.token(""))
	v.policy.replace(throttlePolicy(5, "spiffe://example.org/other", 1), audience)
	statusOf(v.Protect(whoAmI), r)
	v.cache.mu.Lock()
	v.policy.mu.Lock()
	v.pauses.mu.Lock()
	v.proofs.mu.Lock()
	v.calls.claim()
	if code := statusOf(v.Protect(whoAmI), r); code != 200 {
		t.Fatalf("got %d", code)
	}
}
