package chancery

import (
	"cmp"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "chancery/v1"
)

type vectorFile struct {
	Settings struct {
		Audience, Issuer string
		Leeway           uint64 `json:"leeway_s"`
		TTLCap           uint64 `json:"ttl_cap_s"`
		MaxAge           int64  `json:"max_age_ms"`
	}
	Revision uint64
	Changes  []jsonChange
	Vectors  []struct {
		Name, Token, Result string
		Changes             []jsonChange
		Now                 int64
		Age                 int64  `json:"view_age_ms"`
		Certificate         string `json:"certificate_sha256"`
	}
}

func loadVectors(t testing.TB) (file vectorFile) {
	if err := json.Unmarshal(must(os.ReadFile("../docs/reference/validation-vectors.json")), &file); err != nil || len(file.Vectors) == 0 {
		t.Fatal("no vectors: ", err)
	}
	return file
}

func TestVectors(t *testing.T) {
	file := loadVectors(t)
	for _, vector := range file.Vectors {
		var changes []*pb.ViewChange
		for _, change := range slices.Concat(file.Changes, vector.Changes) {
			changes = append(changes, change.proto())
		}
		v, s := newTestValidator(changes...), file.Settings
		v.audience, v.terms = s.Audience, &pb.Terms{Issuer: s.Issuer, LeewayS: s.Leeway, TtlCapS: s.TTLCap}
		v.view.revision, v.view.maxAge = file.Revision, time.Duration(s.MaxAge)*time.Millisecond
		v.publish()
		v.setClock(vector.Now, time.Duration(vector.Age)*time.Millisecond)
		var thumbprint *[32]byte
		if vector.Certificate != "" {
			thumbprint = (*[32]byte)(must(base64URL.DecodeString(vector.Certificate)))
		}
		for _, pass := range []string{"new", "cached"} {
			_, outcome := v.validate(vector.Token, possession{certificate: thumbprint})
			if isBehind(outcome) {
				outcome = "BEHIND"
			}
			if got := cmp.Or(outcome, "VALID"); got != vector.Result {
				t.Errorf("%s (%s): got %s, want %s", vector.Name, pass, got, vector.Result)
			}
		}
	}
	t.Log(len(file.Vectors), "vectors")
}

func TestClaimsAreReadStrictly(t *testing.T) {
	key := newTestKey(1)
	for members, want := range map[string]string{
		`"future":{"a":[1,"\ud83d\ude00"]}`: valid,
		// encoding/json would take these for the claims that differ in case.
		`"AUD":"other","Exp":1,"Cnf":{"jkt":"x"}`: valid,
		`"s\u0075b":"` + billingID + `"`:          "MALFORMED",
		`"future":{"a":1,"a":2}`:                  "MALFORMED",
		`"future":"\ud800"`:                       "MALFORMED",
		`"future":"` + "\xff" + `"`:               "MALFORMED",
		`"future":1e999`:                          "MALFORMED",
		`"cnf":null`:                              "MALFORMED",
		`"cnf":{"future":"x"}`:                    "MALFORMED",
		`"authorization_details":null`:            "TOOL_CALL_NOT_ALLOWED",
		`"request":null`:                          "MALFORMED",
	} {
		if _, got := newTestValidator(key.opened(5)).validate(key.token(members), possession{}); got != want {
			t.Errorf("%s: got %q, want %q", members, got, want)
		}
	}
}

func TestOnlyCanonicalSignaturesAreAccepted(t *testing.T) {
	key := newTestKey(1)
	v, token := newTestValidator(key.opened(5)), key.token("")
	signed := token[:strings.LastIndex(token, ".")]
	weak := key.signWithIdentity(signed)
	if parsed, _ := parseToken(weak); !ed25519.Verify(key.public.ed25519, []byte(signed), parsed.signature) {
		t.Fatal("crypto/ed25519 refuses the signature, so this test shows nothing")
	}
	for text, want := range map[string]string{token: valid, weak: "BAD_SIGNATURE", token + "\n": "MALFORMED", token + "==": "MALFORMED"} {
		if _, got := v.validate(text, possession{}); got != want {
			t.Errorf("…%q: got %q, want %q", text[len(text)-8:], got, want)
		}
	}
}

func TestCacheIsBoundedAndKeepsTokensInUse(t *testing.T) {
	var cache signatureCache
	cache.put("in use", &Claims{})
	for i := range 5000 {
		cache.put(fmt.Sprintf("%8000d", i), &Claims{})
		if cache.get("in use") == nil {
			t.Fatal("a token in use was evicted")
		}
	}
	held, g := 0, cache.generations.Load()
	for _, generation := range []*sync.Map{g.young, g.old} {
		for range generation.Range {
			held++
		}
	}
	if held*8000 > 2*cacheGenerationBytes+16000 {
		t.Fatalf("the cache holds %d tokens", held)
	}
}

// FuzzToken checks that no text is accepted unless a signing key has signed it.
func FuzzToken(f *testing.F) {
	for _, vector := range loadVectors(f).Vectors {
		f.Add(vector.Token)
	}
	key := newTestKey(100)
	v, genuine := newTestValidator(key.opened(5)), key.token("")
	f.Add(genuine)
	f.Fuzz(func(t *testing.T, text string) {
		token, _ := bearerToken([]string{"Bearer " + text})
		if _, outcome := v.validate(token, possession{}); (outcome == valid) != (token == genuine) {
			t.Fatalf("got %q", outcome)
		}
	})
}

// FuzzClaims signs arbitrary claims, and checks that encoding/json reads an accepted token alike.
func FuzzClaims(f *testing.F) {
	for _, vector := range loadVectors(f).Vectors {
		claims, _ := decodeBase64(strings.Split(vector.Token+".", ".")[1])
		f.Add(claims)
	}
	key := newTestKey(1)
	v, header := newTestValidator(key.opened(5)), must(json.Marshal(key.header(false)))
	f.Fuzz(func(t *testing.T, text []byte) {
		if _, ok := parseObject(text); ok && !json.Valid(text) {
			t.Fatal("invalid JSON was accepted")
		}
		claims, outcome := v.validate(key.sign(header, text, false), possession{})
		if outcome != valid {
			return
		}
		var plain map[string]any
		json.Unmarshal(text, &plain)
		got := []any{audience, claims.Subject(), claims.Agent(), claims.TokenID(), nil, nil, nil}
		want := []any{plain["aud"], plain["sub"], plain["client_id"], plain["jti"], plain["cnf"], plain["request"], plain["authorization_details"]}
		if !reflect.DeepEqual(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	})
}

func FuzzPosition(f *testing.F) {
	f.Add("AAAAAAAAAAH3XNAQaZi6_gAAAAAAAAAF")
	f.Add("1-bf568cc9112f509e")
	f.Fuzz(func(t *testing.T, text string) {
		if p, ok := parsePosition(text); ok && p.String() != text {
			t.Fatalf("it was read as %s", p)
		}
		var id, again clusterID
		if id.UnmarshalText([]byte(text)) == nil && (again.UnmarshalText(must(id.MarshalText())) != nil || again != id) {
			t.Fatalf("%v was read back as %v", id, again)
		}
	})
}

func TestAToolLimitThatIsNotUnderstoodAllowsNothing(t *testing.T) {
	for limits, isAllowed := range map[string]bool{
		`[{"type":"tool_call","tool":"pay"}]`:                                  true,
		`[{"type":"tool_call","tool":"pay","approval":"required"}]`:            false,
		`[{"type":"tool_call","tool":"pay","arguments":{"n":{"multiple":2}}}]`: false,
		`[{"type":"other","tool":"pay"}]`:                                      false,
		`[]`:                                                                   false,
		`null`:                                                                 false,
	} {
		key := newTestKey(1)
		v := newTestValidator(key.opened(5))
		v.checksTools = true
		claims, outcome := v.validate(key.token(`"authorization_details":`+limits), possession{})
		if err := claims.CheckTool(ToolCall{Tool: "pay", Arguments: map[string]any{"n": 2}}); outcome != valid || (err == nil) != isAllowed {
			t.Errorf("%s: %q, %v", limits, outcome, err)
		}
	}
}
