// An agent that mints a token over gRPC, and prints it.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	chanceryv1 "chancery/v1"
	"example/profile"
)

func reasonCode(err error) string {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info.Reason
		}
	}
	return "" // The error is from the transport, not from a node.
}

func main() {
	node := flag.String("node", "127.0.0.1:7411", "API address of any node")
	dir := flag.String("profile", "billing", "the agent's profile directory")
	flag.Parse()
	mutualTLS, err := profile.Credentials(*dir)
	if err != nil {
		log.Fatal(err)
	}
	connection, err := grpc.NewClient(*node, grpc.WithTransportCredentials(mutualTLS))
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	minted, err := chanceryv1.NewTokenServiceClient(connection).Mint(ctx, &chanceryv1.MintRequest{
		Audience: "https://ledger.example/v1",
		Scopes:   []string{"ledger:read"},
	})
	if err != nil {
		log.Fatalf("%s: %v", reasonCode(err), err)
	}
	fmt.Println(minted.Token)
}
