package chancery

import (
	"bufio"
	"net"
	"net/http"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chancery/internal/testcluster"
)

func TestARequestWaitsForAFreshViewOnlyAfterAProcessPause(t *testing.T) {
	key := newTestKey(1)
	refresh := func(v *Verifier) {
		_, v.view.asOf = v.now()
		v.publish()
		v.announce(nil)
	}
	fail := func(v *Verifier) { v.pauses.failed(1); v.announce(errGap) }
	for name, test := range map[string]struct {
		isPaused bool
		events   []func(*Verifier) // One in each second.
		reason   string
		wait     time.Duration
	}{
		"an outage":                   {false, nil, reasonStale, 0},
		"a pause":                     {true, []func(*Verifier){refresh}, valid, time.Second},
		"a pause that ended a stream": {true, []func(*Verifier){fail, refresh}, valid, 2 * time.Second},
		"a pause and a node down":     {true, []func(*Verifier){fail, fail}, reasonStale, 2 * time.Second},
		"a pause and a silent node":   {true, nil, reasonStale, refreshTimeout},
		"a pause and a revocation": {true, []func(*Verifier){func(v *Verifier) {
			v.view.revoke(testID(1, 0))
			refresh(v)
		}}, "TOKEN_REVOKED", time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v, began := offlineVerifier(key), time.Now()
				v.now = func() (time.Time, time.Duration) { return time.Unix(testNow, 0), 2*time.Hour + time.Since(began) }
				if v.pauses.seen = 2 * time.Hour; test.isPaused {
					v.pauses.seen = time.Hour
				}
				go func() {
					for sleep(t.Context(), monitorInterval) {
						_, now := v.now()
						v.pauses.observe(now)
					}
				}()
				go func() {
					for _, event := range test.events {
						if sleep(t.Context(), time.Second) {
							event(v)
						}
					}
				}()
				for _, wait := range []time.Duration{test.wait, test.wait} { // The second request does not wait.
					if _, err := v.Verify(t.Context(), key.token(""), nil); Reason(err) != test.reason || time.Since(began) != wait {
						t.Fatalf("got %v after %v", err, time.Since(began))
					}
				}
			})
		})
	}
}

func TestAFrozenServiceAnswersTheRequestThatWakesIt(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, 1)
	client := newClient(t, c.Agent("billing"))
	service, url := startService(t, buildExamples(t), c.Service())
	// Retry, because a very slow machine may not refresh the view in time. Any attempt that accepts
	// the revoked token fails the test.
	eventually(t, "answers from a fresh view", func() bool {
		kept, revoked := mint(t, client, readRequest()), mint(t, client, readRequest())
		get(t, url, revoked.Value())
		service.Process.Signal(syscall.SIGSTOP)
		c.Enforce("token", "revoke", "--id="+revoked.ID) // Returns once the service's view is stale.
		var waiting []net.Conn
		for _, token := range []*Token{kept, revoked} {
			request := must(http.NewRequest("GET", url, nil))
			request.Header.Set("Authorization", "Bearer "+token.Value())
			conn := must(net.Dial("tcp", request.Host))
			defer conn.Close()
			request.Write(conn)
			waiting = append(waiting, conn)
		}
		service.Process.Signal(syscall.SIGCONT)
		status := func(conn net.Conn) int { return must(http.ReadResponse(bufio.NewReader(conn), nil)).StatusCode }
		ofKept, ofRevoked := status(waiting[0]), status(waiting[1])
		if t.Log(ofKept, ofRevoked); ofRevoked == http.StatusOK {
			t.Fatal("a token that was revoked during the pause was accepted")
		}
		return ofKept == http.StatusOK && ofRevoked == http.StatusUnauthorized
	})
}
