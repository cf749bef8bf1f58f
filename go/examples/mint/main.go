// Mint prints a bearer token for the ledger, minted over gRPC as the agent whose profile is given.
//
//	go run ./examples/mint PROFILE
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"chancery"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: mint PROFILE (the directory from `chancery agent key`)")
	}
	ctx, profile := context.Background(), os.Args[1]

	client, err := chancery.NewClient(profile) // follows the membership, and fails over
	check(err)
	token, err := client.Mint(ctx, &chancery.MintRequest{
		Audience: "https://ledger.example/v1", Scopes: []string{"ledger:read"}, Bearer: true,
	})
	check(err)
	fmt.Println(token.Value())
	client.Close()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
