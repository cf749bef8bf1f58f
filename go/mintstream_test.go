package chancery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"chancery/internal/testcluster"
	pb "chancery/v1"
)

// streamsOf returns the number of a minter's open streams, and of their unanswered requests.
func streamsOf(m *minter) (open, pending int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.streams {
		pending += len(s.pending)
	}
	return len(m.streams), pending
}

// openMintStream mints until the client has a stream. It returns the stream's node.
func openMintStream(t *testing.T, client *Client) (n *node) {
	t.Helper()
	eventually(t, "a stream", func() bool {
		mint(t, client, readRequest())
		n, _ = client.members.pick()
		open, _ := streamsOf(&n.conn.mints)
		return open > 0
	})
	return n
}

// holdMints cuts off the client's connections to a node, and starts mints that wait on its stream.
// Each mint has its own lifetime, and fails if it gets another's token.
func holdMints(t *testing.T, ctx context.Context, c *testcluster.Cluster, client *Client, count int, afterCut ...func()) (*testcluster.Node, <-chan error) {
	t.Helper()
	n, cut := openMintStream(t, client), time.Now()
	var target *testcluster.Node
	for _, candidate := range c.Nodes {
		if candidate.API == n.address {
			target = candidate
		}
	}
	c.Partition(func(l testcluster.Link) bool { return l.To == target && !l.IsPeer && l.Opened.Before(cut) })
	for _, f := range afterCut {
		f()
	}
	results := make(chan error, count)
	for i := range count {
		go func() { results <- mintWithLifetime(ctx, client, 100+i) }()
	}
	eventually(t, "the mints to be sent", func() bool {
		open, pending := streamsOf(&n.conn.mints)
		return pending == count || open == 0 || len(results) > 0 // On a loaded machine, attempts may time out first.
	})
	return target, results
}

func mintWithLifetime(ctx context.Context, client *Client, seconds int) error {
	request := readRequest()
	request.TtlSeconds = uint32(seconds)
	token, err := client.Mint(ctx, request)
	if err != nil {
		return err
	}
	if token.lifetime != time.Duration(seconds)*time.Second {
		return fmt.Errorf("asked for %d s, and got a token for %v", seconds, token.lifetime)
	}
	return nil
}

func expectResults(t *testing.T, results <-chan error, want error) {
	t.Helper()
	for range cap(results) {
		if err := <-results; !errors.Is(err, want) {
			t.Fatalf("got %v, want %v", err, want)
		}
	}
}

func TestMintStream(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	profile, ctx := c.Agent("billing"), testContext(t)
	run := func(name string, test func(*testing.T, *Client, *minter)) {
		t.Run(name, func(t *testing.T) {
			defer c.Heal()
			client := newClient(t, profile)
			n, _ := client.members.pick()
			test(t, client, &n.conn.mints)
		})
	}

	run("only frequent mints open a stream, which closes when idle", func(t *testing.T, client *Client, m *minter) {
		m.idleTimeout = time.Second
		mint(t, client, readRequest())
		if open, _ := streamsOf(m); open > 0 {
			t.Fatal("a single mint opened a stream")
		}
		openMintStream(t, client)
		eventually(t, "the stream to close", func() bool { open, _ := streamsOf(m); return open == 0 })
		mint(t, client, readRequest())
	})

	run("a refusal is that of a unary call", func(t *testing.T, client *Client, _ *minter) {
		request := &MintRequest{Audience: audience, Scopes: []string{"ledger:admin"}}
		_, unary := client.Mint(ctx, request)
		openMintStream(t, client)
		if _, streamed := client.Mint(ctx, request); Reason(unary) != "NOT_GRANTED" || !reflect.DeepEqual(streamed, unary) {
			t.Fatalf("got %#v, want %#v", streamed, unary)
		}
	})

	run("headers and consistency tokens need a unary call", func(t *testing.T, client *Client, m *minter) {
		openMintStream(t, client)
		if m.enqueue(metadata.AppendToOutgoingContext(ctx, "x-request-id", "1"), readRequest()) != nil {
			t.Error("a request ID was dropped")
		}
		if m.enqueue(ctx, &MintRequest{MinRevision: position{}.String()}) != nil {
			t.Error("a request that may wait was put on a stream")
		}
	})

	run("a cancelled caller returns, and nobody gets its token", func(t *testing.T, client *Client, _ *minter) {
		cancelled, cancel := context.WithCancel(ctx)
		_, results := holdMints(t, cancelled, c, client, 8)
		cancel()
		expectResults(t, results, context.Canceled)
		c.Heal()
		if err := mintWithLifetime(ctx, client, 99); err != nil {
			t.Fatal(err)
		}
	})

	run("a request that breaks the stream fails no other", func(t *testing.T, client *Client, m *minter) {
		_, results := holdMints(t, ctx, c, client, 8)
		m.enqueue(ctx, &MintRequest{Audience: "not UTF-8: \xff"})
		c.Heal()
		expectResults(t, results, nil)
	})

	run("mints leave a silent connection to a load balancer", func(t *testing.T, client *Client, _ *minter) {
		// Keepalive pings and the idle timeout would end the stream only after this deadline.
		ctx, cancel := context.WithTimeout(ctx, 12*time.Second)
		defer cancel()
		_, results := holdMints(t, ctx, c, client, 8)
		expectResults(t, results, nil)
	})

	run("a suspension applies to the next mint", func(t *testing.T, client *Client, _ *minter) {
		_, results := holdMints(t, ctx, c, client, 4, func() { c.Enforce("suspend", "billing") })
		c.Heal()
		for range cap(results) {
			if err := <-results; Reason(err) != "AGENT_SUSPENDED" || !IsStopped(err) {
				t.Fatalf("got %v", err)
			}
		}
		c.Enforce("resume", "billing")
		openMintStream(t, client)
	})
}

// sheddingNode refuses every unary call as an overloaded node does.
type sheddingNode struct{ grpc.ClientConnInterface }

func (sheddingNode) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return &Error{Reason: reasonOverloaded}
}

func TestMintStreamsDoNotEvadeLoadShedding(t *testing.T) {
	m := &minter{conn: sheddingNode{}}
	if m.mint(t.Context(), readRequest(), nil); m.pausedUntil.IsZero() {
		t.Fatal("the retry may use a stream")
	}
}

func TestARequestThatWouldEndAStreamIsAUnaryCall(t *testing.T) {
	s := &mintStream{requests: make(chan *pb.MintStreamRequest, mintWindow)}
	m := &minter{streams: []*mintStream{s}}
	for audience, isStreamed := range map[string]bool{"plain": true, "\xff": false, strings.Repeat("a", 70_000): false} {
		if answer := m.enqueue(t.Context(), &MintRequest{Audience: audience}); (answer != nil) != isStreamed {
			t.Errorf("an audience of %d bytes: streamed is %t", len(audience), !isStreamed)
		}
	}
}

func TestMintStreamsFailOver(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 3)
	client, ctx := newClient(t, c.Agent("billing")), testContext(t)
	awaitMembers(t, client, 3)

	killed, results := holdMints(t, ctx, c, client, 32)
	killed.Kill()
	c.Heal()
	expectResults(t, results, nil)
	c.Serve(killed)
	eventually(t, "the restarted node", func() bool { return c.Serving() == 3 })

	// A busy stream neither fails a mint during a drain, nor keeps the node from exiting.
	n := openMintStream(t, client)
	var callers sync.WaitGroup
	var hasExited atomic.Bool
	for i := range 2 {
		callers.Go(func() {
			for isLast := false; !isLast; {
				isLast = hasExited.Load()
				if err := mintWithLifetime(ctx, client, 100+i); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for _, drained := range c.Nodes {
		if drained.API == n.address {
			drained.Drain()
		}
	}
	hasExited.Store(true)
	callers.Wait()
}

func TestMintStreamsEndWithClose(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	profile := c.Agent("billing")
	// Goroutines inherit the label, which tells this client's from those of other tests.
	pprof.Do(testContext(t), pprof.Labels("test", t.Name()), func(ctx context.Context) {
		client := newClient(t, profile)
		_, results := holdMints(t, ctx, c, client, 8)
		client.Close()
		expectResults(t, results, ErrClosed)
	})
	eventually(t, "the streams' goroutines to exit", func() bool {
		var dump bytes.Buffer
		pprof.Lookup("goroutine").WriteTo(&dump, 1)
		for stack := range strings.SplitSeq(dump.String(), "\n\n") {
			if strings.Contains(stack, t.Name()) && strings.Contains(stack, "(*minter)") {
				return false
			}
		}
		return true
	})
}
