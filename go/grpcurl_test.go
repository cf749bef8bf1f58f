//go:build grpcurl

package chancery

import (
	"encoding/json"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"chancery/internal/testcluster"
)

// TestGrpcurl runs the guide's command, with the address of the test's node.
func TestGrpcurl(t *testing.T) {
	script := regexp.MustCompile("(?s)```sh\n(grpcurl .*?)```").FindSubmatch(must(os.ReadFile("../docs/guides/mint-over-grpc.md")))
	if script == nil || !strings.Contains(string(script[1]), "127.0.0.1:7411") {
		t.Fatal("the guide has no grpcurl command for 127.0.0.1:7411")
	}
	c := testcluster.Start(t, 1)
	mint(t, newClient(t, c.Agent("billing")), readRequest())
	command := exec.Command("sh", "-c", strings.ReplaceAll(string(script[1]), "127.0.0.1:7411", c.Nodes[0].API))
	command.Dir = c.Dir
	output, err := command.CombinedOutput()
	var response struct{ Token string }
	if err != nil || json.Unmarshal(output, &response) != nil {
		t.Fatalf("%v: %s", err, output)
	}
	os.WriteFile(c.Path("token"), []byte(response.Token), 0o600)
	c.Run("token", "verify", "token", "--audience", audience, "--certificate", "billing/identity.pem")
}
