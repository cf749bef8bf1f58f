// A service that follows revocations over gRPC. It prints each one, and whether it may accept tokens.
package main

import (
	"encoding/base64"
	"flag"
	"fmt"
	"log"
	"strings"
	"time"

	chanceryv1 "chancery/v1"
	"example/profile"
)

// printer stands in for the view of docs/guides/check-revocations.md.
type printer struct{}

func (printer) Clear() { fmt.Println("view cleared") }

func (printer) Apply(change *chanceryv1.ViewChange) {
	switch kind := change.Change.(type) {
	case *chanceryv1.ViewChange_TokenRevoked:
		fmt.Println("revoked token", base64.RawURLEncoding.EncodeToString(kind.TokenRevoked))
	case *chanceryv1.ViewChange_Time: // Too frequent to print.
	default:
		fmt.Println(change)
	}
}

func main() {
	nodes := flag.String("nodes", "127.0.0.1:7411", "API addresses of the nodes, separated by commas")
	dir := flag.String("profile", "ledger", "the service's profile directory")
	maxAgeMs := flag.Uint64("max-age-ms", 0, "how stale the view may become; 0 is the cluster's default")
	flag.Parse()
	mutualTLS, err := profile.Credentials(*dir)
	if err != nil {
		log.Fatal(err)
	}

	follower := &Follower{View: printer{}}
	go follower.Run(strings.Split(*nodes, ","), mutualTLS, *maxAgeMs)

	// A real service checks freshness for each request, and validates the token under the same lock.
	shown := ""
	for range time.Tick(50 * time.Millisecond) {
		state := "stale: refuse every token"
		follower.RLock()
		if follower.IsFresh(time.Now()) {
			state = "fresh: validate tokens against the view"
		}
		follower.RUnlock()
		if state != shown {
			fmt.Println(state)
			shown = state
		}
	}
}
