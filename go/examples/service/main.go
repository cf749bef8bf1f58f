// Service is a ledger that answers only callers with a valid token, and refuses revoked ones.
//
//	go run ./examples/service PROFILE [ADDRESS]
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"chancery"
)

func main() {
	log.SetFlags(0)
	address := "127.0.0.1:8080"
	if len(os.Args) == 3 {
		address = os.Args[2]
	} else if len(os.Args) != 2 {
		log.Fatal("usage: service PROFILE [ADDRESS] (PROFILE is the directory from `chancery service key`)")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := chancery.NewClient(os.Args[1])
	check(err)
	defer client.Close()

	verifier, err := chancery.NewVerifier(ctx, client, "https://ledger.example/v1") // follows revocations
	check(err)
	defer verifier.Close()
	http.Handle("/balance", verifier.Protect(http.HandlerFunc(balance), "ledger:read"))

	listener, err := net.Listen("tcp", address)
	check(err)
	fmt.Printf("listening on http://%s\n", listener.Addr())
	server := &http.Server{ReadHeaderTimeout: 10 * time.Second}
	go func() { check(server.Serve(listener)) }()
	<-ctx.Done()
}

func balance(w http.ResponseWriter, r *http.Request) {
	fmt.Fprintf(w, "42 for %s\n", chancery.ClaimsFrom(r.Context()).Agent())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
