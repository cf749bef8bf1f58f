package main

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"

	chanceryv1 "chancery/v1"
)

type counter struct{ changes int }

func (c *counter) Clear()                       { c.changes = 0 }
func (c *counter) Apply(*chanceryv1.ViewChange) { c.changes++ }

// Events that a healthy node rarely sends. Each follows a pong that keeps the view fresh for 4 s.
func TestFailsClosed(t *testing.T) {
	for _, test := range []struct {
		event    string
		freshFor time.Duration
		since    string
		changes  int
		fails    bool
	}{
		{`delta {previous: 7 revision: 8 changes {floor: 2} consistency_token: "8"}`, 4 * time.Second, "8", 2, false},
		{`terms {max_age_ms: 2000}`, time.Second, "7", 1, false},
		{`terms {max_age_ms: 9000}`, 4 * time.Second, "7", 1, false},
		{`snapshot {changes {floor: 2}}`, 0, "", 1, false},
		{`delta {previous: 8 revision: 9}`, 0, "", 0, true},
		{`delta {previous: 7 revision: 8 changes {}}`, 0, "", 0, true},
	} {
		t.Run(test.event, func(t *testing.T) {
			view := &counter{}
			follower := &Follower{View: view}
			var err error
			for _, event := range []string{
				`terms {max_age_ms: 5000 rho_percent: 60}`,
				`snapshot {changes {floor: 1}}`,
				`snapshot {last: true revision: 7 consistency_token: "7"}`,
				`pong {sent: 0 revision: 7 age_us: 250000 max_age_ms: 5000}`,
				test.event,
			} {
				response := &chanceryv1.WatchResponse{}
				if err := prototext.Unmarshal([]byte(event), response); err != nil {
					t.Fatal(err)
				}
				err = follower.receive(response)
			}
			if (err != nil) != test.fails || follower.since != test.since || view.changes != test.changes {
				t.Errorf("error %v, since %q, %d changes", err, follower.since, view.changes)
			}
			end := start.Add(test.freshFor)
			if follower.IsFresh(end) || follower.IsFresh(end.Add(-time.Millisecond)) != (test.freshFor > 0) {
				t.Errorf("the view is not fresh for exactly %v", test.freshFor)
			}
		})
	}
}

type recorder struct {
	chanceryv1.RevocationService_WatchClient
	ping *chanceryv1.Ping
	stop func()
}

func (r *recorder) Send(request *chanceryv1.WatchRequest) error {
	r.ping = request.Ping
	r.stop()
	return nil
}

func TestPingReportsTheAppliedRevision(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	stream := &recorder{stop: cancel}
	(&Follower{Revision: 7}).ping(ctx, stream)
	if stream.ping.GetRevision() != 7 {
		t.Errorf("sent %v", stream.ping)
	}
}
