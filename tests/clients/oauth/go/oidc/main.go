// Command oidc uses go-oidc to discover the JWKS from the issuer URL, and to verify a token.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/coreos/go-oidc/v3/oidc"
)

func main() {
	ctx := context.Background()
	provider, err := oidc.NewProvider(ctx, os.Getenv("ISSUER"))
	if err != nil {
		log.Fatal(err)
	}
	// go-oidc compares ClientID with the token's audience.
	verifier := provider.Verifier(&oidc.Config{ClientID: os.Getenv("RESOURCE")})
	token, err := verifier.Verify(ctx, os.Getenv("TOKEN"))
	if err != nil {
		log.Fatal(err)
	}
	if token.Subject != os.Getenv("AGENT") {
		log.Fatalf("the token is of %s", token.Subject)
	}
	fmt.Println(token.Subject, token.Audience)
}
