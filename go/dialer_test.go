package chancery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chancery/internal/testcluster"
)

func addresses(texts ...string) (list []netip.Addr) {
	for _, text := range texts {
		list = append(list, netip.MustParseAddr(text))
	}
	return list
}

func TestResolverUsesTheLastGoodAddressesWhenALookupIsSlowOrFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay time.Duration
		var answer []netip.Addr
		var lookups int
		r := newResolver(t.Context(), func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
			answer := answer
			if lookups++; !sleep(ctx, delay) || answer == nil {
				return nil, errors.New("no such host")
			}
			return answer, nil
		})
		check := func(step, want string, wait time.Duration) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			began := time.Now()
			if got := fmt.Sprint(r.resolve(ctx, "n1")); !strings.Contains(got, want) || time.Since(began) != wait {
				t.Fatalf("%s: got %s after %v", step, got, time.Since(began))
			}
			synctest.Wait()
		}
		check("an unknown name", "no such host", 0)

		delay, answer = 5*time.Second, addresses("127.0.0.1")
		check("the first caller", "has not finished", 2*time.Second)
		check("the second caller", "has not finished", 2*time.Second)
		if check("the third caller", "127.0.0.1", time.Second); lookups != 2 {
			t.Fatalf("the callers caused %d lookups", lookups)
		}

		answer = addresses("127.0.0.2")
		check("a slow lookup", "127.0.0.1", lookupGrace)
		check("the same lookup", "127.0.0.1", 0)
		time.Sleep(delay)
		synctest.Wait()

		delay, answer = 0, nil
		check("a failed lookup", "127.0.0.2", 0)
		answer = addresses("127.0.0.3")
		check("a quick lookup", "127.0.0.3", 0)
	})
}

// namedProfile returns a profile that reaches the cluster's first node only by the host name
// n1.test. It also returns that node's API port.
func namedProfile(c *testcluster.Cluster, dir string) (p *profile, port string) {
	p = must(loadProfile(dir))
	_, port, _ = net.SplitHostPort(c.Nodes[0].API)
	p.seeds = []string{"n1.test:" + port}
	return p, port
}

func TestDialerCopesWithBadAddressesAndSlowNameServers(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1, "--san", "n1.test")
	p, port := namedProfile(c, c.Agent("billing"))
	start := func(t *testing.T, p *profile, lookUp lookUpFunc) *Client {
		client := must(startClient(p, lookUp))
		t.Cleanup(func() { client.Close() })
		return client
	}

	t.Run("a frozen address and a closed one are passed over", func(t *testing.T) {
		frozen := must(net.Listen("tcp", "127.0.0.2:"+port))
		defer frozen.Close()
		d := &dialer{profile: p, resolver: newResolver(t.Context(), func(context.Context, string, string) ([]netip.Addr, error) {
			return addresses("127.0.0.2", "127.0.0.3", "127.0.0.1"), nil
		})}
		conn := must(d.dial(testContext(t), p.seeds[0]))
		if conn.Close(); conn.RemoteAddr().String() != c.Nodes[0].API {
			t.Fatal("connected to", conn.RemoteAddr())
		}
		abandoned := must(frozen.Accept())
		defer abandoned.Close()
		abandoned.SetDeadline(time.Now().Add(testcluster.Timeout))
		must(new(bytes.Buffer).ReadFrom(abandoned)) // Returns once the dialer has closed it.
	})

	t.Run("an address whose first handshake hangs is dialled again", func(t *testing.T) {
		balancer := must(net.Listen("tcp", "127.0.0.5:"+port))
		defer balancer.Close()
		go func() {
			frozen := must(balancer.Accept())
			defer frozen.Close()
			if client, err := balancer.Accept(); err == nil {
				node := must(net.Dial("tcp", c.Nodes[0].API))
				defer node.Close()
				go io.Copy(client, node)
				io.Copy(node, client)
			}
		}()
		d := &dialer{profile: p, resolver: newResolver(t.Context(), func(context.Context, string, string) ([]netip.Addr, error) {
			return addresses("127.0.0.5"), nil
		})}
		must(d.dial(testContext(t), p.seeds[0])).Close()
	})

	t.Run("a slow lookup overtakes a frozen address from before", func(t *testing.T) {
		frozen := must(net.Listen("tcp", "127.0.0.4:"+port))
		defer frozen.Close()
		d := &dialer{profile: p, resolver: newResolver(t.Context(), func(context.Context, string, string) ([]netip.Addr, error) {
			if conn, err := frozen.Accept(); err == nil {
				context.AfterFunc(t.Context(), func() { conn.Close() })
			}
			return addresses("127.0.0.1"), nil
		})}
		d.resolver.hosts["n1.test"] = &host{addresses: addresses("127.0.0.4")}
		must(d.dial(testContext(t), p.seeds[0])).Close()
	})

	t.Run("a certificate for another name is refused", func(t *testing.T) {
		d := &dialer{profile: p, resolver: newResolver(t.Context(), func(context.Context, string, string) ([]netip.Addr, error) {
			return addresses("127.0.0.1"), nil
		})}
		if _, err := d.dial(testContext(t), "other.test:"+port); !strings.Contains(fmt.Sprint(err), "not other.test") {
			t.Fatalf("got %v", err)
		}
	})

	t.Run("a call names a silent name server, and its late answer is used", func(t *testing.T) {
		answer := make(chan struct{}, 1)
		client := start(t, p, func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
			select {
			case <-answer:
				return addresses("127.0.0.1"), nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		eventually(t, "an error that names the cause", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), attemptTimeout+time.Second)
			defer cancel()
			_, err := client.Mint(ctx, readRequest())
			return strings.Contains(fmt.Sprint(err), "name servers, which have returned no address for n1.test")
		})
		answer <- struct{}{}
		mint(t, client, readRequest())
	})

	t.Run("a verifier looks up a node before it needs it", func(t *testing.T) {
		service, _ := namedProfile(c, c.Service())
		service.seeds = append(service.seeds, "spare.test:"+port)
		var isLookedUp atomic.Bool
		client := start(t, service, func(_ context.Context, _, name string) ([]netip.Addr, error) {
			isLookedUp.CompareAndSwap(false, name == "spare.test")
			return addresses("127.0.0.1"), nil
		})
		client.members.close() // No probe can cause the lookup.
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go NewVerifier(ctx, client, audience)
		eventually(t, "a lookup", isLookedUp.Load)
	})
}

func TestClientsPickUpANewRootCertificateWithoutARestart(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	agent, service := c.Agent("billing"), c.Service()
	client, verifier := newClient(t, agent), newVerifier(t, service)
	handOut := func() {
		for _, dir := range []string{agent, service} {
			os.WriteFile(dir+"/root.pem", must(os.ReadFile(c.Path("chancery-profile/root.pem"))), 0o600)
		}
	}
	restart := func() {
		c.Nodes[0].Kill()
		c.Serve(c.Nodes[0])
		expect(t, verifier, mint(t, client, readRequest()).Value(), valid)
	}
	previous := must(os.ReadFile(agent + "/root.pem"))
	c.Run("root", "replace", "--ca", "chancery-ca")
	handOut()
	c.Run("root", "switch", "--ca", "chancery-ca")
	restart()
	c.Run("root", "retire", "--ca", "chancery-ca")
	handOut()
	restart()

	// Removing the root that an open connection relied on closes that connection.
	os.WriteFile(service+"/root.pem", previous, 0o600)
	eventually(t, "the verifier to lose the node", func() bool {
		return strings.Contains(fmt.Sprint(verifier.progress.Load().err), "unknown authority")
	})
	handOut()
	expect(t, verifier, mint(t, client, readRequest()).Value(), valid)
}

func TestRootFileIsReloadedOnlyWhenItIsComplete(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	one := must(os.ReadFile(c.Path("chancery-profile/root.pem")))
	c.Run("root", "replace", "--ca", "chancery-ca")
	both := must(os.ReadFile(c.Path("chancery-profile/root.pem")))

	// Update the file as Kubernetes updates a mounted volume: swap a symlink to its directory. The
	// file's own symlink and its modification time stay the same.
	dir, versions := t.TempDir(), 0
	os.Symlink("data/root.pem", dir+"/root.pem")
	mount := func(text []byte) {
		versions++
		version := filepath.Join(dir, fmt.Sprint(versions))
		os.Mkdir(version, 0o700)
		os.WriteFile(version+"/root.pem", text, 0o600)
		os.Chtimes(version+"/root.pem", time.Unix(1, 0), time.Unix(1, 0))
		os.Symlink(version, dir+"/next")
		os.Rename(dir+"/next", dir+"/data")
	}
	mount(one)
	roots := must(loadRoots(dir+"/root.pem", os.ReadFile))
	mount([]byte("\ufeff" + strings.NewReplacer("\r\n", "\r\n", "\n", "\r\n").Replace(string(both))))
	if len(roots.current()) != 2 {
		t.Fatal("a file as Windows saves it was not loaded")
	}
	for length := range len(bytes.TrimSpace(both)) {
		written := both[:length]
		if bytes.HasSuffix(bytes.TrimSpace(written), []byte("END CERTIFICATE-----")) {
			continue // This is a whole file of one certificate.
		}
		if os.WriteFile(dir+"/root.pem", written, 0o600); len(roots.current()) != 2 {
			t.Fatalf("the first %d bytes replaced the roots", length)
		}
	}
	if os.Remove(dir + "/data"); len(roots.current()) != 2 {
		t.Fatal("a missing file replaced the roots")
	}
	if mount(one); len(roots.current()) != 1 {
		t.Fatal("a removed root is still trusted")
	}
}
