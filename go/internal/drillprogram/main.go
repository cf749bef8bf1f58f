// Drillprogram is the Go client and service of `make drill NAME=surroundings`.
//
//	drillprogram client|service|replicas PROFILE URL
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	"chancery"
)

const replicas = 500

func main() {
	mode, profile, url := os.Args[1], os.Args[2], os.Args[3]
	switch mode {
	case "client":
		call(profile, url)
	case "service":
		served := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
		log.Fatal(http.ListenAndServe(strings.TrimPrefix(url, "http://"), follow(profile, url).Protect(served, "read")))
	case "replicas":
		verifiers := make([]*chancery.Verifier, replicas)
		for i := range verifiers {
			verifiers[i] = follow(profile, url)
		}
		fmt.Println("ready")
		for token := ""; ; {
			_, err := fmt.Scanln(&token)
			check(err)
			accepted, refused := 0, 0
			for _, verifier := range verifiers {
				if _, err := verifier.Verify(context.Background(), token, nil); err == nil {
					accepted++
				} else if chancery.Reason(err) != "STALE" {
					refused++
				}
			}
			fmt.Println(accepted, refused)
		}
	}
}

func call(profile, url string) {
	client, err := chancery.NewClient(profile)
	check(err)
	tokens := client.TokenSource(&chancery.MintRequest{Audience: url, Scopes: []string{"read"}, Bearer: true})
	caller := &http.Client{Transport: tokens.Transport(http.DefaultTransport)}
	for ; ; time.Sleep(100 * time.Millisecond) {
		if response, err := caller.Get(url); err != nil {
			fmt.Println("call:", err)
		} else {
			response.Body.Close()
			fmt.Println("call:", response.StatusCode)
		}
	}
}

func follow(profile, url string) *chancery.Verifier {
	client, err := chancery.NewClient(profile)
	check(err)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	verifier, err := chancery.NewVerifier(ctx, client, url)
	check(err)
	return verifier
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
