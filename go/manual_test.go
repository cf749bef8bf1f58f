package chancery_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"chancery"
	"chancery/internal/testcluster"
)

// TestManual runs the samples of docs/go.md.
func TestManual(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), testcluster.Timeout)
	defer cancel()
	cluster := testcluster.Start(t, 1)
	client, err := chancery.NewClient(cluster.Agent("billing"))
	check(err)
	defer client.Close()
	service, err := chancery.NewClient(cluster.Service())
	check(err)
	defer service.Close()
	verifier, err := chancery.NewVerifier(ctx, service, testcluster.Audience)
	check(err)
	defer verifier.Close()

	web := httptest.NewUnstartedServer(verifier.Protect(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, chancery.ClaimsFrom(r.Context()).Agent())
	})))
	web.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	web.StartTLS()
	defer web.Close()
	certificate, roots := web.TLS.Certificates[0], x509.NewCertPool()
	roots.AddCert(web.Certificate())

	serverTLS := &tls.Config{Certificates: []tls.Certificate{certificate}, ClientAuth: tls.RequestClientCert}
	options := append(verifier.ServerOptions("ledger:read"), grpc.Creds(credentials.NewTLS(serverTLS)))
	server := grpc.NewServer(options...)

	healthpb.RegisterHealthServer(server, health.NewServer())
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	go server.Serve(listener)
	defer server.Stop()
	address := listener.Addr().String()

	tokens := client.TokenSource(&chancery.MintRequest{
		Audience: "https://ledger.example/v1", Scopes: []string{"ledger:read"},
	})
	clientTLS := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{client.Certificate()}}

	httpClient := &http.Client{Transport: tokens.Transport(&http.Transport{TLSClientConfig: clientTLS})}
	conn, err := grpc.NewClient(address, tokens.DialOptions(credentials.NewTLS(clientTLS))...)

	check(err)
	defer conn.Close()
	testcluster.Eventually(t, "a gRPC call", func() bool {
		_, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
		return err == nil
	})
	testcluster.Eventually(t, "an HTTP call", func() bool {
		response, err := httpClient.Get(web.URL)
		check(err)
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return string(body) == "spiffe://example.org/billing"
	})
}
