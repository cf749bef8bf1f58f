//go:build differential

package chancery

import (
	"bufio"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	pb "chancery/v1"
)

const differentialCases = 100_000

// TestAgreesWithRust gives the same views and tokens to this package and to `validate` in
// crates/base/revocation, and compares the reason codes.
func TestAgreesWithRust(t *testing.T) {
	rust := exec.Command(os.Getenv("CHANCERY_VERDICTS"))
	var verdicts strings.Builder
	rust.Stdout, rust.Stderr = &verdicts, os.Stderr
	stdin := must(rust.StdinPipe())
	if err := rust.Start(); err != nil {
		t.Fatal("CHANCERY_VERDICTS: ", err)
	}
	script := bufio.NewWriter(stdin)
	g := &generator{Rand: rand.New(rand.NewPCG(1, 77)), script: script}
	for number := range uint32(6) {
		g.keys = append(g.keys, newTestKey(number+1))
	}

	// One validator has all views, and tokens recur, so its cache is compared too.
	v := newTestValidator()
	var tokens, outcomes []string
	for i := range differentialCases {
		if i%20 == 0 {
			g.view(v)
			v.publish()
		}
		token := g.token()
		if i > 100 && g.chance(10) {
			token = tokens[i-1-g.IntN(100)]
		}
		now, age := int64(testNow), 100
		if g.chance(10) {
			now, age = testNow+pick[int64](g, -13, -12, -11, 0, 289, 290), pick(g, 0, 4999, 5000)
		}
		v.setClock(now, time.Duration(age)*time.Millisecond)
		fmt.Fprintf(script, "token %d %d %x", now, age, token)
		var thumbprint *[32]byte
		if g.chance(70) {
			thumbprint = &[32]byte{pick[byte](g, 1, 1, 1, 2)}
			fmt.Fprint(script, " ", encode(thumbprint[:]))
		}
		fmt.Fprintln(script)
		_, outcome := v.validate(token, possession{certificate: thumbprint})
		tokens, outcomes = append(tokens, token), append(outcomes, cmp.Or(outcome, "VALID"))
	}
	script.Flush()
	stdin.Close()
	err := rust.Wait()
	expected := strings.Fields(verdicts.String())
	if err != nil || len(expected) != differentialCases {
		t.Fatalf("%d verdicts: %v", len(expected), err)
	}

	counts, failures := map[string]int{}, 0
	for i, want := range expected {
		got := outcomes[i]
		parsed, ok := parseToken(tokens[i])
		switch {
		case got == want:
			counts[want]++
		// The package refuses these two restrictions without reading them.
		case want == "VALID_WITH_TOOL_LIMITS" && got == "TOOL_CALL_NOT_ALLOWED":
			counts["(refused only in Go: tool limits)"]++
		case want == "MALFORMED" && got != "VALID" && ok && (parsed.claims.hasLimits || parsed.claims.isForRequest):
			counts["(refused with another code: a malformed restriction)"]++
		default:
			parts := strings.Split(tokens[i]+"..", ".")
			header, _ := decodeBase64(parts[0])
			claims, _ := decodeBase64(parts[1])
			t.Errorf("case %d: Go says %s, Rust says %s\n%q\n%q", i, got, want, header, claims)
			if failures++; failures == 10 {
				t.FailNow()
			}
		}
	}
	for _, verdict := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%6d %s", counts[verdict], verdict)
	}
	for _, vector := range loadVectors(t).Vectors {
		if vector.Result != "BEHIND" && counts[vector.Result] < 20 {
			t.Errorf("only %d cases are %s", counts[vector.Result], vector.Result)
		}
	}
}

type generator struct {
	*rand.Rand
	script io.Writer
	keys   []*testKey
}

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

func pick[T any](g *generator, values ...T) T { return values[g.IntN(len(values))] }

func (g *generator) agent() string { return fmt.Sprint("spiffe://example.org/agent-", g.IntN(8)) }

// Owners and grant sets share names, so that confusing the two changes a verdict.
func (g *generator) name() string { return pick(g, "a", "b", "c", "d", "instance@7", "e.f_g-H") }

func (g *generator) id(number uint32) string {
	id := testID(number, byte(g.IntN(8)))
	return encode(id[:])
}

func (g *generator) several(most int, one func() string) []string {
	list := []string{one()}
	for len(list) < most && g.chance(30) {
		list = append(list, one())
	}
	return list
}

// view gives both sides a new view, with revisions close to those of the tokens.
func (g *generator) view(v *validator) {
	v.terms = &pb.Terms{Issuer: testIssuer, LeewayS: pick[uint64](g, 0, 2, 2), TtlCapS: pick[uint64](g, 300, 900, 900, 5000)}
	v.view = newView(firstCluster)
	v.view.revision, v.view.asOf, v.view.maxAge = 20, time.Hour, 5*time.Second
	fmt.Fprintln(g.script, "view", testIssuer, audience, v.terms.LeewayS, v.terms.TtlCapS)
	apply := func(change jsonChange, words ...any) {
		fmt.Fprintln(g.script, words...)
		if err := v.view.apply([]*pb.ViewChange{change.proto()}); err != nil {
			panic(err)
		}
	}
	for _, key := range g.keys[:pick(g, 4, 5, 6, 6, 6)] {
		opened := key.opened(0).GetIssuerOpened()
		c := jsonChange{Change: "issuer_opened", Issuer: key.number, OpenedAt: 1 + g.Uint64N(12), Ed25519: hex.EncodeToString(opened.Ed25519)}
		if g.chance(90) {
			c.P256 = hex.EncodeToString(opened.P256)
		}
		if g.chance(97) {
			apply(c, "open", c.Issuer, c.OpenedAt, c.Ed25519, c.P256)
		}
	}
	for range g.IntN(12) {
		number, revision := 1+g.Uint32N(6), 8+g.Uint64N(13)
		c := jsonChange{Change: "watermark", Issuer: number, Revision: revision, RetiredAt: revision, TokenID: g.id(number), Seconds: testNow + pick[uint64](g, 0, 1, 289, 290)}
		switch g.IntN(16) {
		case 0, 1:
			c.Change = "issuer_retired"
			apply(c, "retire", number, revision)
		case 2:
			c.Change = "issuer_revoked"
			apply(c, "revoke-key", number)
		case 3:
			c.Change = "issuer_expired"
			apply(c, "expire", number)
		case 4:
			c.Change = "floor"
			apply(c, "floor", revision)
		case 5:
			c.Change = "time"
			apply(c, "time", c.Seconds)
		case 6:
			apply(c, "watermark everything", revision)
		case 7, 8:
			c.Subject.Agent = g.agent()
			apply(c, "watermark agent:"+c.Subject.Agent, revision)
		case 9, 10:
			c.Subject.Owner = g.name()
			apply(c, "watermark owner:"+c.Subject.Owner, revision)
		case 11, 12:
			c.Subject.GrantSet = g.name()
			apply(c, "watermark grant-set:"+c.Subject.GrantSet, revision)
		default:
			c.Change = "token_revoked"
			apply(c, "revoke", c.TokenID)
		}
	}
	fmt.Fprintln(g.script, "publish 20 5000")
}

// token signs plausible claims. About a third of the tokens have a defect.
func (g *generator) token() string {
	key, es256 := pick(g, g.keys...), g.chance(20)
	header, claims := key.header(es256), key.claims()
	subject := g.agent()
	claims["sub"], claims["client_id"], claims["jti"], claims["rev"] = subject, subject, g.id(key.number), 9+g.IntN(13)
	claims["own"] = g.several(9, g.name)
	digest := encode(append([]byte{1}, make([]byte, 31)...))
	for _, option := range []struct {
		percent int
		add     func()
	}{
		{40, func() { claims["set"] = g.several(9, g.name) }},
		{25, func() { claims["anc"] = g.several(9, func() string { return g.id(1 + g.Uint32N(7)) }) }},
		{25, func() {
			for range pick(g, 1, 1, 1, 2, 3, 8, 9) {
				actor := map[string]any{"sub": g.agent()}
				if inner, ok := claims["act"]; ok {
					actor["act"] = inner
				}
				claims["act"], claims["client_id"] = actor, actor["sub"]
			}
		}},
		{15, func() { claims["cnf"] = map[string]any{pick(g, "x5t#S256", "x5t#S256", "x5t#S256", "jkt"): digest} }},
		{5, func() { claims["may_act"] = map[string]any{"sub": g.agent()} }},
		{5, func() { claims["depth"] = pick(g, 0, 1, 255, 256) }},
		{5, func() { claims["exp"] = testNow - 10 + pick(g, 0, 1, 10, 11, 301, 900, 901, 3599, 3600) }},
		{2, func() { claims["authorization_details"] = json.RawMessage(`[{"type":"tool_call","tool":"pay.send"}]`) }},
		{2, func() {
			header["typ"] = "transaction+jwt"
			claims["request"] = map[string]any{"method": "POST", "target": "/pay", "sha256": digest}
		}},
		{3, func() {
			header["typ"] = pick(g, "JWT", "Application/AT+JWT", "application/jwt", "text/at+jwt", "transaction+jwt")
		}},
		{2, func() { header["alg"] = pick(g, "EdDSA", "Ed25519", "ES256", "eddsa", "none") }},
		{1, func() { header[pick(g, "alg", "typ", "kid", "crit")] = g.oddValue() }},
		{1, func() { claims["jti"] = g.id(g.Uint32N(8)) }},
		{2, func() { claims[pick(g, "iss", "aud")] = "https://other.example" }},
		{2, func() { delete(claims, pick(g, slices.Sorted(maps.Keys(claims))...)) }},
		{15, func() {
			name := pick(g, "iss", "sub", "aud", "client_id", "iat", "exp", "jti", "rev", "own", "set", "anc", "act", "cnf", "scope", "scope",
				"may_act", "depth", "nbf", "request", "authorization_details", "status", "future", "future", "Sub", "CNF")
			if claims[name] = g.oddValue(); name == "sub" && claims["act"] == nil {
				claims["client_id"] = claims["sub"]
			}
		}},
	} {
		if g.chance(option.percent) {
			option.add()
		}
	}
	headerText, claimsText := must(json.Marshal(header)), must(json.Marshal(claims))
	if g.chance(1) {
		headerText = g.damage(headerText)
	}
	if g.chance(8) {
		claimsText = g.damage(claimsText)
	}
	token := key.sign(headerText, claimsText, es256)
	switch at := g.IntN(len(token)); g.IntN(100) {
	case 0:
		return token[:at] + pick(g, "\n", "=", ".", " ", "A", "é") + token[at:]
	case 1:
		return token[:len(token)-1] + pick(g, "A", "B", "Q", "", "A==")
	case 2:
		return key.signWithIdentity(token[:strings.LastIndex(token, ".")])
	}
	return token
}

// oddValue returns JSON at or beyond the limits of some claim.
func (g *generator) oddValue() json.RawMessage {
	long := func(prefix string, length int) string {
		return `"` + prefix + strings.Repeat("a", length+g.IntN(2)-len(prefix)) + `"`
	}
	numbered := func(format, separator string) string {
		var parts []string
		for i := range 64 + g.IntN(2) {
			parts = append(parts, fmt.Sprintf(format, i))
		}
		return strings.Join(parts, separator)
	}
	depth := 15 + g.IntN(2)
	return json.RawMessage(pick(g,
		`null`, `true`, `0`, `-0`, `-1`, `10`, `10.0`, `1e1`, `1e999`, `1e-999`, `18446744073709551615`, `18446744073709551616`,
		`""`, `"a"`, `"a a"`, `"a  b"`, `" a"`, `"a*"`, `"a\"b"`, `"é"`, `"\u0061"`, `"\u0000"`, `"\ud800"`, `"\udc00\ud800"`, `"\ud83d\ude00"`, `"\\ud800"`, `"\ufffd"`,
		`[]`, `["a"]`, `["a","a"]`, `["a b"]`, `[""]`, `[1]`, `[null]`, `["`+audience+`"]`, `{}`, `{"a":1,"a":2}`, `{"a":1,"\u0061":2}`,
		`{"sub":"`+billingID+`"}`, `{"sub":"`+billingID+`","iss":"x"}`, `{"sub":"`+billingID+`","act":null}`, `{"jkt":null}`, `{"x5t#S256":"AAAA"}`,
		`"spiffe://example.org"`, `"spiffe://example.org/"`, `"spiffe://Example.org/a"`, `"spiffe://example.org/a/../b"`, `"spiffe://../..."`,
		`"spiffe://example.org//a"`, `"spiffe://example.org/a\n"`, `"spiffe://`+strings.Repeat("a", 255+g.IntN(2))+`/a"`,
		long("", 128), "["+long("", 128)+"]", long("", 512), long("spiffe://example.org/", 2048), long("", 5600+g.IntN(200)),
		`"`+numbered("s%d", " ")+`"`, "{"+numbered(`"m%d":0`, ",")+"}", strings.Repeat("[", depth)+strings.Repeat("]", depth),
	))
}

// damage inserts, replaces or deletes a few bytes of JSON text.
func (g *generator) damage(text []byte) []byte {
	at := pick(g, g.IntN(len(text)), g.IntN(len(text)), g.IntN(len(text)), 0, 1, len(text)-1, len(text))
	insert := pick(g, "", " ", "\t\r\n", "\f", ",", ":", `"`, `\`, "{", "}", "[", "]", "0", "-", ".", "e", "\x00", "\x7f", "\xff", "\ufeff", "{}", `"rev":10,`, `,"x":1`)
	return slices.Concat(text[:at], []byte(insert), text[min(at+g.IntN(2), len(text)):])
}
