package bench

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"chancery/internal/testcluster"
)

// processTime returns a process's CPU time. It needs Linux, whose clock ticks are 10 ms.
func processTime(pid int) time.Duration {
	stat := string(must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))))
	fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
	return time.Duration(must(strconv.Atoi(fields[11]))+must(strconv.Atoi(fields[12]))) * 10 * time.Millisecond
}

// mintRounds starts a node. It returns a function that runs a build of mintload against it, and
// returns the node's CPU time for a token, in microseconds.
func mintRounds(t *testing.T, binary, mintload string) func(duration string) float64 {
	t.Setenv("CHANCERY_BIN", binary)
	c := testcluster.Start(t, 1)
	node, profile := c.Nodes[0], c.Agent("billing")
	// The test cluster's proxy would change how requests arrive together.
	settings := must(os.ReadFile(profile + "/client.toml"))
	direct := bytes.ReplaceAll(settings, []byte(node.API), []byte(node.DirectAPI()))
	if err := os.WriteFile(profile+"/client.toml", direct, 0o600); err != nil || bytes.Equal(direct, settings) {
		t.Fatalf("cannot point the profile at the node: %v", err)
	}
	return func(duration string) float64 {
		load := exec.Command(mintload, profile, testcluster.Audience, duration)
		load.Stderr = os.Stderr
		before := processTime(node.PID())
		tokens := must(strconv.Atoi(strings.TrimSpace(string(must(load.Output())))))
		return float64((processTime(node.PID()) - before).Microseconds()) / float64(tokens)
	}
}

// TestMintCost compares the node's CPU time for a busy client's token with that of a release.
func TestMintCost(t *testing.T) {
	if os.Getenv("MINTLOAD") == "" {
		t.Skip("run check.sh --bench-mint")
	}
	current := mintRounds(t, os.Getenv("CHANCERY_BIN"), os.Getenv("MINTLOAD"))
	released := mintRounds(t, os.Getenv("RELEASED_BIN"), os.Getenv("RELEASED_MINTLOAD"))
	current("1s")
	released("1s")
	duration := cmp.Or(os.Getenv("ROUND_TIME"), "5s")
	var ratios []float64
	for round := range 7 {
		var now, then float64
		if round%2 == 0 {
			then, now = released(duration), current(duration)
		} else {
			now, then = current(duration), released(duration)
		}
		ratios = append(ratios, now/then)
		fmt.Printf("round %d: released %.1f µs, current %.1f µs, ratio %.2f\n", round+1, then, now, now/then)
	}
	slices.Sort(ratios)
	fmt.Printf("node's CPU time for a token, current ÷ released: median %.2f, from %.2f to %.2f\n",
		ratios[len(ratios)/2], ratios[0], ratios[len(ratios)-1])
}
