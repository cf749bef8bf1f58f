package chancery

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chancery/internal/testcluster"
	pb "chancery/v1"
)

func TestRevokedTokenIsRefused(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing"))
	token, other := mint(t, client, readRequest()), mint(t, client, readRequest())
	claims := expect(t, verifier, token.Value(), valid)
	if claims.Agent() != billingID || claims.TokenID() != token.ID || !slices.Equal(claims.Owners(), []string{"payments"}) {
		t.Fatalf("got %+v", claims)
	}
	c.Enforce("token", "revoke", "--id="+token.ID)
	expect(t, verifier, token.Value(), "TOKEN_REVOKED")
	expect(t, verifier, other.Value(), valid)
	// A new verifier learns of the revocation from a snapshot.
	expect(t, newVerifier(t, c.Path("ledger")), token.Value(), "TOKEN_REVOKED")
}

func TestSuspensions(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier := newVerifier(t, c.Service())
	c.Run("owner", "add", "research")
	c.Run("grant-set", "put", "readers", "--grant", audience+" ledger:read bearer")
	billing := newClient(t, c.Agent("billing"))
	courier := newClient(t, c.Agent("courier", "--owner", "research", "--grant-set", "readers"))
	delegate := func() (parent, child *Token) {
		request := readRequest()
		request.MayAct = "spiffe://example.org/courier"
		parent = mint(t, billing, request)
		child = must(courier.Exchange(testContext(t), parent.Value(), readRequest()))
		if claims := expect(t, verifier, child.Value(), valid); claims.Subject() != billingID || claims.Agent() != request.MayAct {
			t.Fatalf("got %+v", claims)
		}
		return parent, child
	}
	for _, test := range [][2]string{
		{"agent billing", reasonAgentRevoked}, {"agent courier", reasonAgentRevoked}, {"owner research", reasonOwnerRevoked},
		{"grant-set readers", reasonGrantSetRevoked}, {"everything", reasonEverythingRevoked},
	} {
		_, child := delegate()
		c.Enforce(strings.Fields("suspend " + test[0])...)
		expect(t, verifier, child.Value(), test[1])
		c.Enforce(strings.Fields("resume " + test[0])...)
		expect(t, verifier, child.Value(), test[1])
	}
	parent, child := delegate()
	c.Enforce("token", "revoke", "--id="+parent.ID)
	expect(t, verifier, child.Value(), "ANCESTOR_REVOKED")

	c.Run("agent", "secret", "billing", "--out", "billing.secret")
	c.Run("agent", "enrol", "billing.secret", "instance")
	token := mint(t, newClient(t, c.Path("instance")), readRequest())
	instance := strings.TrimPrefix(expect(t, verifier, token.Value(), valid).sets[0], "instance@")
	c.Enforce("suspend", "instance", instance)
	expect(t, verifier, token.Value(), reasonGrantSetRevoked)
	expect(t, verifier, mint(t, billing, readRequest()).Value(), valid)
}

func TestUnenforcedRestrictionsAreRefused(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing"))
	body := sha256.Sum256(nil)
	for _, test := range []struct {
		reason   string
		restrict func(*MintRequest)
	}{
		{"PROOF_MISSING", func(r *MintRequest) { r.Bearer = false }},
		{"TOOL_CALL_NOT_ALLOWED", func(r *MintRequest) { r.ToolCalls = []*pb.ToolCalls{{Tool: "pay.send"}} }},
		{"FOR_ONE_REQUEST", func(r *MintRequest) {
			r.Transaction = &pb.Transaction{Method: "GET", Target: audience, BodySha256: body[:]}
		}},
		{"FOR_ONE_REQUEST", func(r *MintRequest) {
			r.Transaction = &pb.Transaction{Method: "GET", Target: audience, BodySha256: body[:], SingleUse: true}
		}},
	} {
		request := readRequest()
		test.restrict(request)
		expect(t, verifier, mint(t, client, request).Value(), test.reason)
		if request.Audience != audience {
			t.Fatal("Mint changed its argument")
		}
	}
	key := must(x509.MarshalPKCS8PrivateKey(must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))))
	os.WriteFile(c.Path("dpop.key"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600)
	bound := c.Run("token", "mint", "--profile", "billing", "--audience", audience, "--scope", "ledger:read", "--dpop-key", "dpop.key")
	expect(t, verifier, strings.TrimSpace(bound), "KEY_PROOF_MISSING")
}

func TestOnlyTheServicesOwnAudiencesAreAccepted(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	service := c.Service()
	if _, err := NewVerifier(testContext(t), newClient(t, service), "https://wiki.example"); Reason(err) != "OTHER_AUDIENCE" {
		t.Errorf("a verifier for another audience: got %v", err)
	}
	verifier, token := newVerifier(t, service), mint(t, newClient(t, c.Agent("billing")), readRequest()).Value()
	expect(t, verifier, token, valid)
	c.Run("service", "update", "ledger", "--audience", "https://wiki.example")
	expect(t, verifier, token, "OTHER_AUDIENCE")
}

func TestSigningKeys(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing"))
	first := mint(t, client, readRequest())

	// The status claim is one that the verifier does not know.
	c.Run("audience", "put", audience, "--algorithm", "ES256", "--status-list", "--until", "nodes")
	es256 := mint(t, client, readRequest()).Value()
	if parsed, _ := parseToken(es256); parsed.algorithm != "ES256" {
		t.Fatal("the token has the algorithm", parsed.algorithm)
	}
	expect(t, verifier, es256, valid)

	// Tokens with made-up keys are refused, and do not keep out those of a genuine new key.
	forger := newTestKey(99)
	forged := forger.claims()
	forged["iat"], forged["exp"] = time.Now().Unix(), time.Now().Unix()+900
	forgery := forger.sign(must(json.Marshal(forger.header(false))), must(json.Marshal(forged)), false)
	expect(t, verifier, forgery, reasonIssuerUnknown)
	flood, stop := context.WithCancel(t.Context())
	var flooding sync.WaitGroup
	defer flooding.Wait()
	defer stop()
	for range 50 {
		flooding.Go(func() {
			for flood.Err() == nil {
				if _, err := verifier.Verify(flood, forgery, nil); err == nil {
					t.Error("a forged token was accepted")
				}
			}
		})
	}
	c.Run("epoch", "rotate", "--emergency", "--reason", "a test")
	var rotated *Token
	eventually(t, "a new signing key", func() bool {
		rotated = mint(t, client, readRequest())
		return expect(t, verifier, rotated.Value(), valid).id.keyNumber() > 1
	})
	expect(t, verifier, first.Value(), valid)
	c.Enforce("epoch", "revoke", "--issuer", "1")
	expect(t, verifier, first.Value(), "ISSUER_REVOKED")
	expect(t, verifier, rotated.Value(), valid)
}

func TestTokenNewerThanTheViewWaitsForIt(t *testing.T) {
	key := newTestKey(1)
	v := offlineVerifier(key)
	complete := v.view
	v.view = newView(firstCluster)
	v.publish()
	if _, err := v.Verify(t.Context(), key.token(""), nil); Reason(err) != reasonStale || len(v.wake) > 0 {
		t.Fatalf("a check waited on a stale view: %v", err)
	}
	v.view.asOf, v.view.maxAge = complete.asOf, complete.maxAge
	v.publish()
	go func() {
		<-v.wake
		v.view = complete
		v.publish()
		v.announce(nil)
	}()
	if _, err := v.Verify(t.Context(), key.token(""), nil); err != nil {
		t.Fatal(err)
	}
}

func TestVerifierFailsClosedAndRecovers(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing"))
	token := mint(t, client, readRequest())
	monitored, cancel := verifier.Monitor(testContext(t), expect(t, verifier, token.Value(), valid))
	defer cancel()

	c.Partition(func(testcluster.Link) bool { return true })
	<-monitored.Done()
	if _, err := verifier.Verify(t.Context(), token.Value(), nil); Reason(err) != reasonStale || Reason(context.Cause(monitored)) != reasonStale || verifier.Ready() {
		t.Fatalf("without a node: got %v and %v", err, context.Cause(monitored))
	}
	c.Heal()
	expect(t, verifier, token.Value(), valid)
}

func TestRestore(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	// Copy the profile first: a running client creates and renames temporary files in it.
	profile, pinnedProfile := c.Agent("billing"), t.TempDir()
	if err := os.CopyFS(pinnedProfile, os.DirFS(profile)); err != nil {
		t.Fatal(err)
	}
	verifier, client := newVerifier(t, c.Service()), newClient(t, profile)
	before := mint(t, client, readRequest())
	expect(t, verifier, before.Value(), valid)
	eventually(t, "the members", func() bool { return client.members.profile.loadMembers().Revision > 0 })
	id := must(client.members.profile.loadMembers().Cluster.MarshalText())
	os.WriteFile(pinnedProfile+"/pin.toml", []byte(`cluster_id = "`+string(id)+`"`), 0o600)
	pinned := newClient(t, pinnedProfile)
	mint(t, pinned, readRequest())

	c.Restore()
	after := mint(t, client, readRequest())
	eventually(t, "a token of the restored cluster", func() bool {
		_, err := verifier.Verify(t.Context(), after.Value(), nil)
		return err == nil
	})
	if _, err := verifier.Verify(t.Context(), before.Value(), nil); err == nil {
		t.Fatal("a token from before the restore was accepted")
	}
	if _, err := pinned.Mint(testContext(t), readRequest()); Reason(err) != "OTHER_LINEAGE" {
		t.Fatalf("a pinned client got %v", err)
	}
}

// TestClose is not parallel, because it looks at all goroutines.
func TestClose(t *testing.T) {
	c := testcluster.Start(t, 1)
	client, service := newClient(t, c.Agent("billing")), newClient(t, c.Service())
	if _, err := NewVerifier(testContext(t), client, audience); Reason(err) != "METHOD_NOT_PERMITTED" {
		t.Fatalf("an agent's verifier got %v", err)
	}
	// The verifier outlives the context of its constructor.
	starting, cancel := context.WithCancel(testContext(t))
	verifier := must(NewVerifier(starting, service, audience))
	cancel()
	token := mint(t, client, readRequest())
	expect(t, verifier, token.Value(), valid)
	since := verifier.progress.Load()
	eventually(t, "another pong", func() bool { return verifier.progress.Load() != since })

	verifier.Close()
	client.Close()
	service.Close()
	if _, err := verifier.Verify(t.Context(), token.Value(), nil); Reason(err) != reasonStale {
		t.Fatalf("a closed verifier got %v", err)
	}
	if _, err := client.Mint(t.Context(), readRequest()); err != ErrClosed {
		t.Fatalf("a closed client got %v", err)
	}
	eventually(t, "all goroutines to end", func() bool {
		stacks := make([]byte, 1<<20)
		text := string(stacks[:runtime.Stack(stacks, true)])
		return !strings.Contains(text, "created by chancery.") && !strings.Contains(text, "chancery.(*") && !strings.Contains(text, "golang.org/grpc")
	})
}
