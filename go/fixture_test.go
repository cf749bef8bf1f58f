package chancery

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/local"
	echo "google.golang.org/grpc/interop/grpc_testing"

	"chancery/internal/testcluster"
)

const audience = testcluster.Audience

var eventually = testcluster.Eventually

func TestMain(m *testing.M) {
	if os.Getenv("CHANCERY_TEST_LOG") == "" {
		slog.SetDefault(slog.New(slog.DiscardHandler))
	}
	m.Run()
}

// must fails the test by a panic, so that it can wrap a call with two results.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// testContext has a deadline, which replaces the default timeouts on a loaded machine.
func testContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), testcluster.Timeout)
	t.Cleanup(cancel)
	return ctx
}

func readRequest() *MintRequest {
	return &MintRequest{Audience: audience, Scopes: []string{"ledger:read"}, Bearer: true}
}

func newClient(t testing.TB, profile string) *Client {
	t.Helper()
	client, err := NewClient(profile)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

func newVerifier(t testing.TB, profile string) *Verifier {
	t.Helper()
	verifier, err := NewVerifier(testContext(t), newClient(t, profile), audience)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { verifier.Close() })
	return verifier
}

func mint(t testing.TB, client *Client, request *MintRequest) *Token {
	t.Helper()
	token, err := client.Mint(testContext(t), request)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// expect checks the verifier's first answer other than STALE, which a loaded machine can cause.
func expect(t testing.TB, verifier *Verifier, token, reason string) (claims *Claims) {
	t.Helper()
	var err error
	eventually(t, "a fresh view", func() bool {
		claims, err = verifier.Verify(t.Context(), token, nil)
		return Reason(err) != reasonStale
	})
	if Reason(err) != reason {
		t.Fatalf("got %v, want %q", err, reason)
	}
	return claims
}

// get returns the first response other than 503.
func get(t testing.TB, url, token string) (response *http.Response, body string) {
	t.Helper()
	eventually(t, "a fresh view", func() bool {
		response, body = getOnce(t, url, token)
		return response.StatusCode != http.StatusServiceUnavailable
	})
	return response, body
}

func getOnce(t testing.TB, url, token string) (*http.Response, string) {
	request := must(http.NewRequestWithContext(t.Context(), "GET", url, nil))
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response := must(http.DefaultClient.Do(request))
	defer response.Body.Close()
	return response, string(must(io.ReadAll(response.Body)))
}

var whoAmI = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	io.WriteString(w, ClaimsFrom(r.Context()).Agent())
})

// ledger is a gRPC service. Its stream blocks in Recv and never looks at its context.
type ledger struct {
	echo.UnimplementedTestServiceServer
}

func (ledger) UnaryCall(ctx context.Context, _ *echo.SimpleRequest) (*echo.SimpleResponse, error) {
	return &echo.SimpleResponse{Username: ClaimsFrom(ctx).Agent()}, nil
}

func (ledger) FullDuplexCall(stream echo.TestService_FullDuplexCallServer) error {
	for {
		request, err := stream.Recv()
		if err != nil {
			return err
		}
		if request.GetPayload() != nil {
			panic("a bug in the handler")
		}
		if err := stream.Send(&echo.StreamingOutputCallResponse{}); err != nil {
			return err
		}
	}
}

func serveLedger(t testing.TB, options ...grpc.ServerOption) string {
	server, listener := grpc.NewServer(options...), must(net.Listen("tcp", "127.0.0.1:0"))
	echo.RegisterTestServiceServer(server, ledger{})
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

func dialLedger(t testing.TB, address string, options ...grpc.DialOption) echo.TestServiceClient {
	options = append([]grpc.DialOption{grpc.WithTransportCredentials(local.NewCredentials())}, options...)
	conn := must(grpc.NewClient("passthrough:///"+address, options...))
	t.Cleanup(func() { conn.Close() })
	return echo.NewTestServiceClient(conn)
}

// buildExamples compiles the examples, and returns their directory.
func buildExamples(t testing.TB) string {
	dir := t.TempDir()
	if output, err := exec.Command("go", "build", "-buildvcs=false", "-o", dir, "./examples/...").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	return dir
}

// startService runs the example service, and returns its process and the URL of its balance.
func startService(t testing.TB, examples, profile string) (*exec.Cmd, string) {
	service := exec.Command(examples+"/service", profile, "127.0.0.1:0")
	stdout := must(service.StdoutPipe())
	if err := service.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { service.Process.Kill(); service.Wait() })
	line, _ := bufio.NewReader(stdout).ReadString('\n')
	url, ok := strings.CutPrefix(strings.TrimSpace(line), "listening on ")
	if !ok {
		t.Fatalf("the service printed %q", line)
	}
	return service, url + "/balance"
}
