package chancery

import (
	"testing"
	"time"

	"google.golang.org/grpc/resolver/manual"
)

func TestReconnectsBackOffAndSpareAConnectionThatIsNewerThanTheAttempt(t *testing.T) {
	c := &channel{resolver: manual.NewBuilderWithScheme("node")}
	check := func(connectionAge, attemptAge time.Duration, want bool) {
		t.Helper()
		at := time.Now().Add(-connectionAge)
		c.connectedAt.Store(&at)
		c.reconnect(time.Now().Add(-attemptAge))
		if got := c.connectedAt.Load() == nil; got != want {
			t.Fatalf("a connection of age %v, an attempt of age %v: replaced is %t", connectionAge, attemptAge, got)
		}
	}
	check(time.Minute, 2*time.Minute, false)
	for range 6 {
		check(time.Minute, 0, true)
	}
	check(16*time.Second, 0, false)
	c.succeeded()
	check(time.Second, 0, true)
}
