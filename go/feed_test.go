package chancery

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "chancery/v1"
)

type message = *pb.WatchResponse

var firstCluster = clusterID{1, 1}

func terms(cluster clusterID, maxAgeMs uint64) message {
	return &pb.WatchResponse{Event: &pb.WatchResponse_Terms{Terms: &pb.Terms{
		MaxAgeMs: maxAgeMs, RhoPercent: 10, TtlCapS: 900, Issuer: testIssuer, ConsistencyToken: position{cluster, 1}.String()}}}
}

func snapshot(revision uint64, isLast bool, changes ...*pb.ViewChange) message {
	return &pb.WatchResponse{Event: &pb.WatchResponse_Snapshot{Snapshot: &pb.ViewSnapshot{
		Changes: changes, Last: isLast, Revision: revision, ConsistencyToken: position{firstCluster, revision}.String()}}}
}

func delta(previous, revision uint64, changes ...*pb.ViewChange) message {
	return &pb.WatchResponse{Event: &pb.WatchResponse_Delta{Delta: &pb.ViewDelta{Previous: previous, Revision: revision, Changes: changes}}}
}

func pong(sent time.Duration, revision, ageUs uint64) message {
	return &pb.WatchResponse{Event: &pb.WatchResponse_Pong{Pong: &pb.Pong{Sent: uint64(sent), Revision: revision, AgeUs: ageUs, MaxAgeMs: 5000}}}
}

// pingTime is when the tests' outstanding ping was sent. The view is stale by then.
const pingTime = time.Hour + 10*time.Second

// resumedFeed begins a stream for a view at revision 20, with a ping outstanding.
func resumedFeed(key *testKey) *feed {
	f := &feed{validator: newTestValidator(key.opened(5))}
	f.open()
	f.ping(pingTime)
	return f
}

func TestFeed(t *testing.T) {
	key := newTestKey(1)
	same, resumed, revoked := terms(firstCluster, 5000), delta(20, 20), tokenRevoked(testID(1, 0))
	answer := pong(pingTime, 30, 0)
	for _, test := range []struct {
		name     string
		messages []message
		after    time.Duration // Since the ping.
		err      error
		outcome  string
	}{
		{"a pong makes the view fresh", []message{same, resumed, answer}, 4990 * time.Millisecond, nil, valid},
		{"until the maximum age", []message{same, resumed, answer}, 5 * time.Second, nil, reasonStale},
		{"the node's age counts times κ", []message{same, resumed, pong(pingTime, 30, 900_000)}, 3950 * time.Millisecond, nil, reasonStale},
		{"a huge age does not overflow", []message{same, resumed, pong(pingTime, 30, 1<<63)}, 0, nil, reasonStale},
		{"shorter terms apply at once", []message{same, resumed, answer, terms(firstCluster, 1000)}, time.Second, nil, reasonStale},
		{"a delta proves nothing", []message{same, delta(20, 30)}, 0, nil, reasonStale},
		{"a snapshot proves nothing", []message{same, snapshot(30, true, key.opened(5))}, 0, nil, reasonStale},
		{"a pong for another ping", []message{same, resumed, pong(pingTime+1, 30, 0)}, time.Second, errOutOfOrder, reasonStale},
		{"a pong within a snapshot", []message{same, snapshot(0, false), answer}, 0, errOutOfOrder, reasonStale},
		{"a pong from a lagging node", []message{same, resumed, pong(pingTime, 19, 0)}, 0, errWentBack, reasonStale},
		{"a snapshot from a lagging node", []message{same, snapshot(19, true)}, 0, errWentBack, reasonStale},
		{"a snapshot in parts", []message{same, snapshot(0, false, key.opened(5), revoked), snapshot(30, true), answer}, 0, nil, "TOKEN_REVOKED"},
		{"a snapshot drops expired keys", []message{same, snapshot(30, true), answer}, 0, nil, "ISSUER_EXPIRED"},
		{"a missing delta clears the view", []message{same, resumed, answer, delta(30, 31)}, 0, errGap, reasonIssuerUnknown},
		{"so does a change behind a pong", []message{same, resumed, answer, delta(20, 25, revoked)}, 0, errGap, reasonIssuerUnknown},
		{"an unknown change ends the stream", []message{same, delta(20, 21, &pb.ViewChange{})}, 0, errUnreadable, reasonStale},
		{"a restored cluster clears the view", []message{terms(clusterID{2, 7}, 5000)}, 0, nil, reasonIssuerUnknown},
		{"another cluster is refused", []message{terms(clusterID{1, 7}, 5000)}, 0, errOtherCluster, reasonStale},
	} {
		f := resumedFeed(key)
		var err error
		for _, message := range test.messages {
			if err == nil {
				err = f.receive(message)
			}
		}
		f.setClock(testNow, pingTime-time.Hour+test.after)
		if _, outcome := f.validate(key.token(""), possession{}); err != test.err || outcome != test.outcome {
			t.Errorf("%s: got %v and %q, want %v and %q", test.name, err, outcome, test.err, test.outcome)
		}
	}
}

func TestMessagesWaitForTheirThrottles(t *testing.T) {
	policies := make(chan received[pb.WatchCallPolicyResponse], 1)
	s := &subscription{verifier: &Verifier{}, feed: *resumedFeed(newTestKey(1)), policies: policies}
	s.feed.receive(terms(firstCluster, 5000))
	next := delta(20, 30)
	next.Policy = &pb.PolicyRevisions{Throttles: 25}
	policies <- received[pb.WatchCallPolicyResponse]{value: throttlePolicy(25, billingID, 30)}
	if err := s.receive(received[pb.WatchResponse]{value: next}); err != nil || s.verifier.policy.buckets.Load() == nil {
		t.Fatalf("the view got ahead of the throttles: %v", err)
	}
}

// FuzzFeed checks that only a pong makes a view fresh, and that no message undoes a revocation.
func FuzzFeed(f *testing.F) {
	key := newTestKey(1)
	token, revoked := key.token(""), tokenRevoked(testID(1, 0))
	wire := func(m message) []byte { return must(proto.Marshal(m)) }
	f.Add(wire(delta(21, 22, key.opened(5), revoked)), wire(pong(pingTime, 30, 0)))
	f.Add(wire(terms(clusterID{2, 1}, 10)), wire(snapshot(30, true, key.opened(5))))
	f.Fuzz(func(t *testing.T, first, second []byte) {
		feed := resumedFeed(key)
		feed.receive(terms(firstCluster, 5000))
		feed.receive(delta(20, 21, revoked))
		feed.setClock(testNow, pingTime-time.Hour)
		hadPong := false
		for _, b := range [][]byte{first, second} {
			message := &pb.WatchResponse{}
			if proto.Unmarshal(b, message) != nil || feed.receive(message) != nil {
				break
			}
			hadPong = hadPong || message.GetPong() != nil
		}
		if _, outcome := feed.validate(token, possession{}); outcome == valid || !hadPong && feed.view.isFresh(pingTime) {
			t.Fatalf("got %q", outcome)
		}
	})
}
