//go:build drill

package chancery

import (
	"context"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	echo "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"chancery/internal/testcluster"
)

// TestDrill mints and calls all the time, while nodes fail and are replaced. The client and both
// services know only the first node's address. One service uses gRPC, and the other is the HTTP
// example in a process of its own.
func TestDrill(t *testing.T) {
	c := testcluster.Start(t, 1)
	client, verifier := newClient(t, c.Agent("billing")), newVerifier(t, c.Service())
	process, url := startService(t, buildExamples(t), c.Path("ledger"))
	service := dialLedger(t, serveLedger(t, verifier.ServerOptions("ledger:read")...))
	c.AddVoter()
	c.AddVoter()
	awaitMembers(t, client, 3)
	awaitMembers(t, verifier.client, 3)

	withToken := func(token *Token) context.Context {
		return metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+token.Value())
	}
	// present returns how many of the two services accept the token, and how many are stale.
	present := func(token *Token) (accepted, unavailable int) {
		_, err := service.UnaryCall(withToken(token), &echo.SimpleRequest{})
		response, _ := getOnce(t, url, token.Value())
		count := func(a, b bool) int { return len(slices.DeleteFunc([]bool{a, b}, func(is bool) bool { return !is })) }
		return count(err == nil, response.StatusCode == http.StatusOK),
			count(status.Code(err) == codes.Unavailable, response.StatusCode == http.StatusServiceUnavailable)
	}

	var mints, replays, unanswered atomic.Int64
	var slowest time.Duration
	var revoked sync.Map
	var load sync.WaitGroup
	running, stop := context.WithCancel(t.Context())
	finish := func() { stop(); load.Wait() }
	defer finish()
	load.Go(func() {
		for sleep(running, 10*time.Millisecond) {
			began := time.Now()
			token, err := client.Mint(context.Background(), readRequest()) // With the default timeout.
			slowest = max(slowest, time.Since(began))
			if mints.Add(1); err != nil {
				t.Errorf("a mint failed: %v", err)
			} else if accepted, unavailable := present(token); accepted+unavailable != 2 {
				t.Error("a valid token was refused")
			} else {
				unanswered.Add(int64(unavailable))
			}
		}
	})
	load.Go(func() {
		for sleep(running, 200*time.Millisecond) {
			for token := range revoked.Range {
				replays.Add(2)
				if accepted, _ := present(token.(*Token)); accepted > 0 {
					t.Error("a token was accepted after its revocation was enforced")
				}
			}
		}
	})

	// revokeDuring opens a stream, causes a fault, and revokes the stream's token at once.
	revokeDuring := func(name string, fault func()) {
		t.Logf("%s, after %d mints and %d answers of 'unavailable'", name, mints.Load(), unanswered.Load())
		token := mint(t, client, readRequest())
		var stream echo.TestService_FullDuplexCallClient
		eventually(t, "both services to accept a token", func() bool {
			stream = must(service.FullDuplexCall(withToken(token)))
			stream.Send(&echo.StreamingOutputCallRequest{})
			_, err := stream.Recv()
			accepted, _ := present(token)
			return err == nil && accepted == 2
		})
		fault()
		c.Enforce("token", "revoke", "--id="+token.ID)
		if accepted, _ := present(token); accepted > 0 {
			t.Errorf("%s: a token was accepted after its revocation was enforced", name)
		}
		stream.Send(&echo.StreamingOutputCallRequest{})
		if _, err := stream.Recv(); err == nil {
			t.Errorf("%s: a stream outlived its revocation", name)
		}
		revoked.Store(token, nil)
		since := mints.Load()
		eventually(t, "more mints", func() bool { return mints.Load() > since+100 })
		c.Heal()
	}
	allServing := func() {
		eventually(t, "every node to serve", func() bool { return c.Serving() == 3 })
	}

	leader := c.Leader()
	revokeDuring("the leader is killed", leader.Kill)
	c.Serve(leader)
	for _, client := range []*Client{client, verifier.client} {
		allServing()
		revokeDuring("a node in use loses its peers", func() {
			c.Isolate(currentNode(c, client))
			eventually(t, "the node to stop serving", func() bool { return c.Serving() < 3 })
		})
		allServing()
		revokeDuring("a node in use stops answering", func() {
			n := currentNode(c, client)
			c.Partition(func(l testcluster.Link) bool { return l.To == n && !l.IsPeer && l.IsFrom(os.Getpid()) })
		})
	}
	allServing()
	revokeDuring("the leader loses its peers", func() { c.Isolate(c.Leader()) })
	allServing()
	revokeDuring("a service loses all nodes", func() {
		c.Partition(func(l testcluster.Link) bool { return l.IsFrom(process.Process.Pid) })
	})
	for _, old := range c.Nodes[:3] {
		revokeDuring("a node is replaced", func() { c.Replace(old) })
	}
	revokeDuring("only new nodes remain", func() {})
	finish()
	t.Logf("%d mints, the slowest in %v; %d calls with revoked tokens; %d of %d calls with valid tokens were answered 'unavailable'",
		mints.Load(), slowest.Round(time.Millisecond), replays.Load(), unanswered.Load(), 2*mints.Load())
}

// currentNode returns the node that the client calls next.
func currentNode(c *testcluster.Cluster, client *Client) *testcluster.Node {
	current, _ := client.members.pick()
	return c.Nodes[slices.IndexFunc(c.Nodes, func(n *testcluster.Node) bool { return n.API == current.address })]
}
