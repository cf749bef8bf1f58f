package chancery

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"chancery/internal/testcluster"
)

func TestExamples(t *testing.T) {
	examples := buildExamples(t)
	t.Parallel()
	c := testcluster.Start(t, 1)
	billing := c.Agent("billing")
	service, url := startService(t, examples, c.Service())

	token := strings.TrimSpace(string(must(exec.Command(examples+"/mint", billing).Output())))
	if _, body := get(t, url, token); body != "42 for spiffe://example.org/billing\n" {
		t.Fatalf("got %q", body)
	}
	c.Enforce("suspend", "agent", billingID)
	if response, body := get(t, url, token); response.StatusCode != 401 {
		t.Fatalf("a revoked token got %s: %s", response.Status, body)
	}
	if output, err := exec.Command(examples+"/mint", billing).CombinedOutput(); err == nil || !strings.Contains(string(output), "AGENT_SUSPENDED") {
		t.Fatalf("a suspended agent got %v: %s", err, output)
	}
	service.Process.Signal(os.Interrupt)
	if err := service.Wait(); err != nil {
		t.Fatalf("the service did not exit cleanly: %v", err)
	}
}

// Without the run's secret, a node would take the client's calls for a theft of the key.
func TestExclusiveRun(t *testing.T) {
	examples := buildExamples(t)
	t.Parallel()
	c := testcluster.Start(t, 1)
	c.Agent("billing")
	token := c.Run("agent", "run", "billing", "--exclusive", "--", "sh", "-c", `"$0" "$CHANCERY_PROFILE"`, examples+"/mint")
	if _, ok := parseToken(strings.TrimSpace(token)); !ok {
		t.Fatal("the program printed no token")
	}
}
