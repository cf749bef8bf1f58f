// Package testcluster runs real nodes on loopback for tests. CHANCERY_BIN names the binary.
package testcluster

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// Audience is the audience of the service that [Cluster.Service] registers.
const Audience = "https://ledger.example/v1"

// Timeout limits every wait. Only a failing test reaches it.
const Timeout = 3 * time.Minute

// Cluster is a set of nodes whose connections all pass through proxies.
type Cluster struct {
	Dir   string
	Nodes []*Node // Node number n is at index n-1.

	t       testing.TB
	binary  string
	blocked atomic.Pointer[func(Link) bool]
}

// Node is one `chancery serve` process.
type Node struct {
	Number int
	API    string // The address that clients use.

	name    string
	listen  []string // The node's own API, peer and admin addresses.
	peer    string
	process atomic.Pointer[os.Process]
	exited  chan struct{}
}

// Start creates a cluster that lasts until the test ends.
func Start(t testing.TB, nodes int, initFlags ...string) *Cluster {
	t.Helper()
	c := &Cluster{t: t, Dir: t.TempDir(), binary: os.Getenv("CHANCERY_BIN")}
	if c.binary == "" {
		t.Fatal("set CHANCERY_BIN to the absolute path of the chancery binary, or run check.sh")
	}
	first := c.request()
	c.Run(append([]string{"init", "--request", "n1/request.json", "--san", "127.0.0.1", "--trust-domain", "example.org",
		"--issuer-url", "https://chancery.example.org", "--operator", "alice"}, initFlags...)...)
	c.join(first)
	c.Run("owner", "add", "payments")
	for range nodes - 1 {
		c.AddVoter()
	}
	return c
}

func (c *Cluster) newNode() *Node {
	n := &Node{Number: len(c.Nodes) + 1, listen: []string{FreeAddress(), FreeAddress(), FreeAddress()}}
	n.name = fmt.Sprint("n", n.Number)
	n.API, n.peer = c.proxy(n, false), c.proxy(n, true)
	c.Nodes = append(c.Nodes, n)
	return n
}

func (n *Node) flags() []string {
	return []string{"--dir", n.name, "--name", n.name, "--api", n.API, "--peer", n.peer,
		"--api-listen", n.listen[0], "--peer-listen", n.listen[1], "--admin-listen", n.listen[2]}
}

func (c *Cluster) request() *Node {
	n := c.newNode()
	c.Run(append([]string{"node", "request"}, n.flags()...)...)
	return n
}

func (c *Cluster) join(n *Node) {
	c.Run("join", "--dir", n.name, n.name+".admission.json")
	c.Serve(n)
}

// AddVoter adds and starts a node.
func (c *Cluster) AddVoter() { c.Run("node", "promote", strconv.Itoa(c.addLearner().Number)) }

func (c *Cluster) addLearner() *Node {
	n := c.request()
	c.Run("node", "add", "--request", n.name+"/request.json", "--san", "127.0.0.1")
	c.join(n)
	return n
}

// Replace replaces a node with a new one, as an operator would.
func (c *Cluster) Replace(old *Node) {
	n := c.addLearner()
	c.Run("node", "replace", strconv.Itoa(old.Number), "--request", n.name+"/request.json", "--san", "127.0.0.1")
	old.Kill()
}

// Restore kills the only node, and restores a backup of it at the same addresses.
func (c *Cluster) Restore() {
	c.Run("backup", "key")
	c.Run("backup", "create", "backup.age", "--for", "backup.pub")
	n := c.Nodes[0]
	n.Kill()
	n.name = "restored"
	c.Run(append([]string{"restore", "backup.age", "--key", "backup.key", "--san", "127.0.0.1"}, n.flags()...)...)
	c.Serve(n)
	// The node suspends everything when it starts, and refuses a command that was issued before that.
	Eventually(c.t, "the restored node", func() bool { return c.Serving() == 1 })
	c.Run("resume", "everything", "--reason", "restored")
}

// Serve starts the node's process.
func (c *Cluster) Serve(n *Node) {
	var log bytes.Buffer
	command := exec.Command(c.binary, "serve", "--config", filepath.Join(c.Dir, n.name, "node.toml"), "--log", "warn")
	command.Stderr = &log
	if err := command.Start(); err != nil {
		c.t.Fatal(err)
	}
	exited := make(chan struct{})
	n.exited = exited
	n.process.Store(command.Process)
	go func() { command.Wait(); close(exited) }()
	c.t.Cleanup(func() {
		command.Process.Kill()
		<-exited
		if c.t.Failed() {
			c.t.Logf("the log of node %d ends:\n%s", n.Number, log.Bytes()[max(0, log.Len()-1500):])
		}
	})
}

// Kill sends SIGKILL, and waits for the process to exit.
func (n *Node) Kill() {
	n.process.Load().Kill()
	<-n.exited
}

// Drain sends SIGTERM, and waits for the process to exit.
func (n *Node) Drain() {
	n.process.Load().Signal(syscall.SIGTERM)
	<-n.exited
}

// DirectAPI returns the node's own API address, which no proxy or partition affects.
func (n *Node) DirectAPI() string { return n.listen[0] }

// PID returns the ID of the node's process, or 0 before it starts.
func (n *Node) PID() int {
	if process := n.process.Load(); process != nil {
		return process.Pid
	}
	return 0
}

// Leader returns the current leader.
func (c *Cluster) Leader() *Node {
	var leader int
	Eventually(c.t, "a leader", func() bool {
		var nodes []struct{ Node, Leader int }
		output, _ := c.Command("status", "--output", "json").Output()
		json.Unmarshal(output, &nodes)
		for _, n := range nodes {
			if n.Node > 0 && n.Node == n.Leader {
				leader = n.Node
			}
		}
		return leader > 0
	})
	return c.Nodes[leader-1]
}

// Serving counts the nodes that are ready, or only wait for their new signing key to settle.
func (c *Cluster) Serving() (count int) {
	for _, n := range c.Nodes {
		if response, err := http.Get("http://" + n.listen[2] + "/readyz"); err == nil {
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			if response.StatusCode == http.StatusOK || bytes.Contains(body, []byte("settl")) {
				count++
			}
		}
	}
	return count
}

// Command prepares a CLI command of the operator, in the cluster's directory.
func (c *Cluster) Command(args ...string) *exec.Cmd {
	command := exec.Command(c.binary, args...)
	command.Dir = c.Dir
	command.Env = append(os.Environ(), "CHANCERY_PROFILE="+c.Path("chancery-profile"))
	return command
}

// Run runs a CLI command, and returns its output. It repeats the command after an outage.
func (c *Cluster) Run(args ...string) string {
	c.t.Helper()
	for deadline := time.Now().Add(Timeout); ; {
		var stderr bytes.Buffer
		command := c.Command(args...)
		command.Stderr = &stderr
		output, err := command.Output()
		if err == nil {
			return string(output)
		}
		if code := command.ProcessState.ExitCode(); code != 4 && code != 5 || time.Now().After(deadline) {
			c.t.Fatalf("chancery %s: %v\n%s", strings.Join(args, " "), err, &stderr)
		}
	}
}

// Enforce runs a command, and returns once it is enforced at all verifiers.
func (c *Cluster) Enforce(args ...string) {
	c.t.Helper()
	output := c.Run(append(args, "--reason", "a test", "--until", "verifiers", "--at-most", "60", "--output", "json")...)
	if !strings.Contains(output, `"verifiers": true`) {
		c.t.Fatalf("chancery %s was not enforced at verifiers:\n%s", strings.Join(args, " "), output)
	}
}

// Path returns the absolute path of a file in the cluster's directory.
func (c *Cluster) Path(name string) string { return filepath.Join(c.Dir, name) }

// Agent registers an agent, and returns its profile. By default its owner is payments, and it may
// mint ledger:read and ledger:write tokens for [Audience], also as bearer tokens.
func (c *Cluster) Agent(name string, flags ...string) string {
	if !slices.Contains(flags, "--owner") {
		flags = append(flags, "--owner", "payments")
	}
	if !slices.Contains(flags, "--grant-set") {
		flags = append(flags, "--grant", Audience+" ledger:read ledger:write bearer")
	}
	c.Run("agent", "key", name)
	c.Run(append([]string{"agent", "register", "spiffe://example.org/" + name, "--public-key", name + "/identity.pub", "--until", "nodes"}, flags...)...)
	return c.Path(name)
}

// Service registers the service ledger for [Audience], and returns its profile.
func (c *Cluster) Service() string {
	c.Run("service", "key", "ledger")
	c.Run("service", "add", "ledger", "--audience", Audience, "--public-key", "ledger/identity.pub", "--until", "nodes")
	return c.Path("ledger")
}

// Eventually waits until the condition holds.
func Eventually(t testing.TB, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(Timeout); !condition(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

var usedPorts sync.Map

// FreeAddress returns an unused loopback address. Its port is below the range from which the
// kernel assigns ports, so no outgoing connection takes it in the meantime.
func FreeAddress() string {
	for {
		address := fmt.Sprint("127.0.0.1:", 10000+rand.N(10000))
		if _, isUsed := usedPorts.LoadOrStore(address, nil); isUsed {
			continue
		}
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			return address
		}
	}
}
