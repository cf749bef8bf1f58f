// Command mintload mints from many goroutines of one client, and prints the number of tokens. It
// uses only API that the package of release 0.12.0 has.
//
//	mintload PROFILE AUDIENCE DURATION
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"chancery"
)

const goroutines = 64

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: mintload PROFILE AUDIENCE DURATION")
	}
	duration, err := time.ParseDuration(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	client, err := chancery.NewClient(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	request := &chancery.MintRequest{Audience: os.Args[2], Scopes: []string{"ledger:read"}}
	var callers sync.WaitGroup
	var tokens atomic.Int64
	end := time.Now().Add(duration)
	for range goroutines {
		callers.Go(func() {
			for time.Now().Before(end) {
				if _, err := client.Mint(context.Background(), request); err != nil {
					log.Fatal(err)
				}
				tokens.Add(1)
			}
		})
	}
	callers.Wait()
	fmt.Println(tokens.Load())
}
