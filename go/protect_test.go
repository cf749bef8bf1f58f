package chancery

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/local"
	echo "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/status"

	"chancery/internal/testcluster"
	pb "chancery/v1"
)

// loggedCalls counts the call log's calls by "outcome reason method tool agent".
func loggedCalls(c *testcluster.Cluster) map[string]int {
	var records []struct {
		Outcome, Reason, Method, Tool, Agent string
		Count                                int
	}
	json.Unmarshal([]byte(c.Run("calls", "--each", "--limit", "0", "--output", "json")), &records)
	counts := map[string]int{}
	for _, r := range records {
		if r.Reason != reasonStale {
			counts[strings.Join(strings.Fields(fmt.Sprintln(r.Outcome, r.Reason, r.Method, r.Tool, r.Agent)), " ")] += r.Count
		}
	}
	return counts
}

// callLedger makes a unary call, again if the verifier's view is stale.
func callLedger(t *testing.T, service echo.TestServiceClient) (agent string, err error) {
	eventually(t, "a fresh view", func() bool {
		var response *echo.SimpleResponse
		response, err = service.UnaryCall(testContext(t), &echo.SimpleRequest{})
		agent = response.GetUsername()
		return status.Code(err) != codes.Unavailable
	})
	return agent, err
}

func TestProtectThrottlesAndReports(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing"))
	mux := http.NewServeMux()
	mux.Handle("/read", verifier.Protect(whoAmI, "ledger:read"))
	mux.Handle("/write", verifier.Protect(whoAmI, "ledger:read", "ledger:write"))
	server := httptest.NewServer(mux)
	defer server.Close()
	service := dialLedger(t, serveLedger(t, verifier.ServerOptions("ledger:read")...),
		client.TokenSource(readRequest()).DialOptions(local.NewCredentials())...)
	token := mint(t, client, readRequest()).Value()
	check := func(path, token string, code int, header, value string) {
		t.Helper()
		response, body := get(t, server.URL+path, token)
		if got := response.Header.Get(header); response.StatusCode != code || !strings.HasPrefix(got, value) || got == "" {
			t.Fatalf("got %s with %q: %s", response.Status, got, body)
		}
	}
	check("/read", token, 200, "Content-Type", "text/plain")
	check("/read", "", 401, "WWW-Authenticate", "Bearer")
	check("/read", "a.b.c", 401, "WWW-Authenticate", `Bearer error="invalid_token"`)
	check("/write", token, 403, "WWW-Authenticate", `Bearer error="insufficient_scope", scope="ledger:read ledger:write"`)
	if agent, err := callLedger(t, service); agent != billingID {
		t.Fatalf("got %q, %v", agent, err)
	}

	c.Run("slow", "billing", "--to", "1", "--reason", "a test", "--until", "verifiers", "--at-most", "60")
	check("/read", token, 200, "Content-Type", "text/plain")
	check("/read", token, 429, "Retry-After", "")
	if _, err := callLedger(t, service); status.Code(err) != codes.ResourceExhausted || nodeError(err).RetryAfter <= 0 {
		t.Fatalf("a throttled call got %v", err)
	}

	want := map[string]int{
		"accepted GET " + billingID:                                                      2,
		"refused NO_TOKEN GET":                                                           1,
		"refused MALFORMED GET":                                                          1,
		"refused INSUFFICIENT_SCOPE GET " + billingID:                                    1,
		"throttled AGENT_THROTTLED GET " + billingID:                                     1,
		"accepted POST grpc.testing.TestService/UnaryCall " + billingID:                  1,
		"throttled AGENT_THROTTLED POST grpc.testing.TestService/UnaryCall " + billingID: 1,
	}
	var got map[string]int
	defer func() { t.Log(got) }()
	eventually(t, "the calls in the call log", func() bool { got = loggedCalls(c); return maps.Equal(got, want) })
}

func TestARefusalTellsTheCallerHowToFixIt(t *testing.T) {
	t.Parallel()
	c, other := testcluster.Start(t, 1), testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing", "--grant", "https://other.example ledger:read bearer"))
	server := httptest.NewServer(verifier.Protect(whoAmI))
	defer server.Close()
	service := dialLedger(t, serveLedger(t, verifier.ServerOptions()...))
	with := func(change func(*MintRequest)) *Token {
		request := readRequest()
		change(request)
		return mint(t, client, request)
	}
	revoked := mint(t, client, readRequest())
	c.Enforce("token", "revoke", "--id="+revoked.ID)
	for remedy, token := range map[string]string{
		"ask an operator":         revoked.Value(),
		"exactly one":             "a.b.c",
		"at the cluster":          mint(t, newClient(t, other.Agent("billing")), readRequest()).Value(),
		"this service's audience": with(func(r *MintRequest) { r.Audience = "https://other.example" }).Value(),
		"present the TLS client":  with(func(r *MintRequest) { r.Bearer = false }).Value(),
		"without tool limits":     with(func(r *MintRequest) { r.ToolCalls = []*pb.ToolCalls{{Tool: "pay.send"}} }).Value(),
	} {
		if _, body := get(t, server.URL, token); !strings.Contains(body, remedy) {
			t.Errorf("HTTP: got %q, want %q", body, remedy)
		}
		var err error
		eventually(t, "a fresh view", func() bool {
			_, err = service.UnaryCall(testContext(t), &echo.SimpleRequest{}, bearer{&Token{value: &token}}.option())
			return status.Code(err) != codes.Unavailable
		})
		if !strings.Contains(fmt.Sprint(err), remedy) {
			t.Errorf("gRPC: got %v, want %q", err, remedy)
		}
	}
}

func TestCallsSurviveAnOutageAndAreCountedOnce(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing"))
	claims := expect(t, verifier, mint(t, client, readRequest()).Value(), valid)
	c.Partition(func(testcluster.Link) bool { return true })
	for range 2000 { // More than one batch.
		verifier.calls.record(call{claims: claims, method: "GET", isSeparate: true})
	}
	eventually(t, "the outage", func() bool { return !verifier.Ready() })
	c.Heal()
	eventually(t, "the calls", func() bool { return loggedCalls(c)["accepted GET "+billingID] >= 2000 })

	verifier.calls.record(call{claims: claims, method: "GET"})
	err := verifier.Close() // It may time out on a loaded machine, and must then say so.
	var got int
	// Retry, because a call log search that times out on a loaded machine returns nothing.
	eventually(t, "a complete search", func() bool { got = loggedCalls(c)["accepted GET "+billingID]; return got >= 2000 })
	if got != 2001 && (err == nil || got != 2000) {
		t.Fatalf("the call log has %d calls, and Close returned %v", got, err)
	}
}

func TestALongCallIsReportedWhileItRuns(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing"))
	request := httptest.NewRequest("GET", "/", nil)
	request.Header.Set("Authorization", "Bearer "+mint(t, client, readRequest()).Value())
	handler := verifier.Protect(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		eventually(t, "the call", func() bool { return loggedCalls(c)["accepted GET "+billingID] == 1 })
	}))
	eventually(t, "a fresh view", func() bool { return statusOf(handler, request) == 200 })
}

func TestAnonymousCallsCannotFillTheBuffer(t *testing.T) {
	var log callLog
	for i := range maxRecords {
		log.record(call{tool: fmt.Sprint(i), outcome: reasonNoToken})
	}
	genuine := call{claims: &Claims{}}
	log.record(genuine)
	if taken := log.take(0); taken.counts[genuine] == nil || taken.dropped != maxRecords-maxAnonymous {
		t.Fatalf("%d calls were dropped", taken.dropped)
	}
}

func TestCertificateBoundTokens(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier := newVerifier(t, c.Service())
	billing, thief := newClient(t, c.Agent("billing")), newClient(t, c.Agent("thief"))
	source := billing.TokenSource(&MintRequest{Audience: audience, Scopes: []string{"ledger:read"}})
	server := httptest.NewUnstartedServer(verifier.Protect(whoAmI))
	server.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	server.StartTLS()
	defer server.Close()
	serverTLS := &tls.Config{ClientAuth: tls.RequestClientCert, Certificates: server.TLS.Certificates}
	address := serveLedger(t, append(verifier.ServerOptions(), grpc.Creds(credentials.NewTLS(serverTLS)))...)

	for name, certificates := range map[string][]tls.Certificate{"own": {billing.Certificate()}, "other": {thief.Certificate()}, "no": nil} {
		config := &tls.Config{Certificates: certificates, RootCAs: server.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs}
		wantHTTP, wantGRPC := 401, codes.Unauthenticated
		if name == "own" {
			wantHTTP, wantGRPC = 200, codes.OK
		}
		if _, err := callLedger(t, dialLedger(t, address, source.DialOptions(credentials.NewTLS(config))...)); status.Code(err) != wantGRPC {
			t.Errorf("gRPC with %s certificate: %v", name, err)
		}
		web := &http.Client{Transport: source.Transport(&http.Transport{TLSClientConfig: config})}
		eventually(t, "a fresh view", func() bool {
			response := must(web.Get(server.URL))
			response.Body.Close()
			if response.StatusCode != 503 && response.StatusCode != wantHTTP {
				t.Errorf("HTTP with %s certificate: %s", name, response.Status)
			}
			return response.StatusCode != 503
		})
	}
}

func TestStreamsEnd(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	verifier, client := newVerifier(t, c.Service()), newClient(t, c.Agent("billing"))
	recovery := func(server any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) (err error) {
		defer func() {
			if panicked := recover(); panicked != nil {
				err = status.Error(codes.DataLoss, fmt.Sprint(panicked))
			}
		}()
		return handler(server, stream)
	}
	address := serveLedger(t, grpc.ChainStreamInterceptor(recovery, verifier.StreamInterceptor()))
	// outcome opens a stream, exchanges a message, acts, and returns how the stream ended. It
	// starts again if a stale view has ended the stream.
	outcome := func(request *MintRequest, act func(echo.TestService_FullDuplexCallClient, *Token)) (err error) {
		eventually(t, "a fresh view", func() bool {
			source := client.TokenSource(request)
			stream := must(dialLedger(t, address, source.DialOptions(local.NewCredentials())...).FullDuplexCall(testContext(t)))
			stream.Send(&echo.StreamingOutputCallRequest{})
			if _, err = stream.Recv(); err != nil {
				return false
			}
			act(stream, must(source.Token(t.Context())))
			_, err = stream.Recv()
			return status.Code(err) != codes.Unavailable
		})
		return err
	}

	if err := outcome(readRequest(), func(s echo.TestService_FullDuplexCallClient, _ *Token) {
		c.Enforce("token", "revoke", "--id="+mint(t, client, readRequest()).ID)
		s.Send(&echo.StreamingOutputCallRequest{})
	}); err != nil {
		t.Errorf("after the revocation of another token: %v", err)
	}
	if err := outcome(readRequest(), func(_ echo.TestService_FullDuplexCallClient, token *Token) {
		monitored, cancel := verifier.Monitor(t.Context(), expect(t, verifier, token.Value(), valid))
		defer cancel()
		c.Enforce("token", "revoke", "--id="+token.ID)
		if monitored.Err() == nil && verifier.Ready() {
			t.Error("the revocation was enforced before the context was cancelled")
		}
	}); status.Code(err) != codes.Unauthenticated {
		t.Errorf("an idle stream, after a revocation: %v", err)
	}
	brief := readRequest()
	brief.TtlSeconds = 4
	if err := outcome(brief, func(echo.TestService_FullDuplexCallClient, *Token) {}); status.Code(err) != codes.Unauthenticated {
		t.Errorf("after expiry: %v", err)
	}
	if err := outcome(readRequest(), func(s echo.TestService_FullDuplexCallClient, _ *Token) {
		s.Send(&echo.StreamingOutputCallRequest{Payload: &echo.Payload{}})
	}); status.Code(err) != codes.DataLoss {
		t.Errorf("a panic did not reach the outer interceptor: %v", err)
	}
	if err := outcome(readRequest(), func(s echo.TestService_FullDuplexCallClient, _ *Token) { s.CloseSend() }); status.Convert(err).Message() != io.EOF.Error() {
		t.Errorf("the handler's error was lost: %v", err)
	}
	eventually(t, "the verifier to forget ended streams", func() bool {
		c.Enforce("revoke", "agent", "billing")
		for range verifier.monitored.Range {
			return false
		}
		return true
	})
}

// openStream always has a message, and accepts every message.
type openStream struct{ grpc.ServerStream }

func (openStream) SendMsg(any) error { return nil }
func (openStream) RecvMsg(any) error { return nil }

func TestNoMessagePassesOnAStaleView(t *testing.T) {
	key := newTestKey(1)
	v := offlineVerifier(key)
	ctx := context.WithValue(t.Context(), claimsKey{}, must(v.Verify(t.Context(), key.token(""), nil)))
	stream := &guardedStream{openStream{}, ctx, v}
	if stream.SendMsg(nil) != nil || stream.RecvMsg(nil) != nil {
		t.Fatal("a fresh view stopped a message")
	}
	v.setClock(testNow, v.view.maxAge)
	if status.Code(stream.SendMsg(nil)) != codes.Unavailable || status.Code(stream.RecvMsg(nil)) != codes.Unavailable {
		t.Fatal("a message passed before the stream's context was cancelled")
	}
}

func TestPingCancelsRevokedWorkFirst(t *testing.T) {
	key := newTestKey(1)
	v := offlineVerifier(key)
	monitored, cancel := v.Monitor(t.Context(), must(v.Verify(t.Context(), key.token(""), nil)))
	defer cancel()
	v.view.revoke(testID(1, 0))
	v.publish()
	(&subscription{verifier: v, feed: feed{validator: &v.validator}}).ping(pingTime)
	if Reason(context.Cause(monitored)) != "TOKEN_REVOKED" {
		t.Fatal("a ping acknowledged a revocation while its work went on")
	}
}
