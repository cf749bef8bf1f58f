package check

import (
	"bytes"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Returns the path of the binary under test. Skips the test if none is configured.
func chancery(t *testing.T) string {
	t.Helper()
	binary := os.Getenv("CHANCERY_BIN")
	if binary == "" {
		t.Skip("CHANCERY_BIN names no binary of chancery")
	}
	return binary
}

// Three nodes on loopback, which `chancery dev` starts.
type cluster struct {
	t        *testing.T
	chancery string
	profile  string
}

func startCluster(t *testing.T) *cluster {
	t.Helper()
	binary := chancery(t)
	directory := t.TempDir()
	nodes := exec.Command(binary, "dev", "--nodes", "3", directory)
	var said bytes.Buffer
	nodes.Stdout, nodes.Stderr = &said, &said
	if err := nodes.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- nodes.Wait() }()
	t.Cleanup(func() {
		_ = nodes.Process.Signal(syscall.SIGTERM)
		<-ended
	})
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		select {
		case err := <-ended:
			ended <- err
			t.Fatalf("the nodes ended: %v\n%s", err, said.String())
		default:
		}
		if _, err := http.Get("http://127.0.0.1:7433/livez"); err == nil && allServe(binary, directory) {
			return &cluster{t: t, chancery: binary, profile: filepath.Join(directory, "profile")}
		}
		if time.Now().After(deadline) {
			t.Fatal("the nodes do not serve after a minute")
		}
	}
}

func allServe(binary, directory string) bool {
	listed, err := exec.Command(binary, "node", "list", "--output", "json",
		"--profile", filepath.Join(directory, "profile")).Output()
	return err == nil && strings.Count(string(listed), `"voter"`) == 3
}

// Runs a command as the operator, and returns its output. Ignores failure, because some commands are meant to be refused.
func (c *cluster) run(arguments ...string) string {
	command := exec.Command(c.chancery, arguments...)
	command.Env = append(os.Environ(), "CHANCERY_PROFILE="+c.profile)
	printed, _ := command.CombinedOutput()
	return string(printed)
}

// Sends successful mints, refused mints and registry changes, so that the metrics have samples.
func (c *cluster) callsOfEveryKind() {
	c.run("workload-root", "renew", "--ca", filepath.Join(filepath.Dir(c.profile), "ca"))
	agent := filepath.Join(c.t.TempDir(), "billing")
	c.run("agent", "key", agent)
	c.run("owner", "add", "payments")
	c.run("agent", "register", "billing", "--owner", "payments", "--public-key", filepath.Join(agent, "identity.pub"),
		"--grant", "https://ledger.example ledger:read")
	for range 4 {
		for _, audience := range []string{"https://ledger.example", "https://not-granted.example"} {
			c.run("token", "mint", "--profile", agent, "--audience", audience, "--scope", "ledger:read")
		}
	}
	token := filepath.Join(agent, "token")
	c.run("token", "mint", "--profile", agent, "--audience", "https://ledger.example", "--scope", "ledger:read", "--out", token)
	c.run("token", "verify", token, "--audience", "https://ledger.example", "--certificate", filepath.Join(agent, "identity.pem"))
	// Cause a permission error, since an agent may not add owners. Then subscribe briefly to the revocation feed.
	c.run("owner", "add", "travel", "--profile", agent)
	watch := exec.Command(c.chancery, "watch", "--profile", c.profile)
	if shown, err := watch.StdoutPipe(); err == nil && watch.Start() == nil {
		_, _ = shown.Read(make([]byte, 1))
		_ = watch.Process.Kill()
		_ = watch.Wait()
	}
	c.run("connection", "add", "aws", "--preset", "aws", "--set", "role-arn=arn:aws:iam::123456789012:role/agents", "--set", "region=us-east-1")
	c.run("budget", "set", "billing", "aws", "100", "calls/day")
	c.run("suspend", "agent", "billing", "--reason", "a test")
}
