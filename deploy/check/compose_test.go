package check

import (
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/cli"
)

// Loads the file with the parser of `docker compose`, which rejects unknown fields.
func TestComposeDoesNotMountTheRootCAKeyInNodes(t *testing.T) {
	options, err := cli.NewProjectOptions([]string{"../compose.yaml"}, cli.WithProfiles([]string{"*"}))
	if err != nil {
		t.Fatal(err)
	}
	project, err := options.LoadProject(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	nodes := 0
	for name, service := range project.Services {
		if !strings.HasPrefix(name, "node-") {
			continue
		}
		nodes++
		if len(service.Volumes) != 1 || service.Volumes[0].Source != name {
			t.Errorf("%s has volumes that are not its own: %v", name, service.Volumes)
		}
	}
	if nodes != 3 {
		t.Errorf("there are %d nodes", nodes)
	}
}
