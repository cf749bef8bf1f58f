package chancery

import (
	"errors"
	"math"
	"time"

	pb "chancery/v1"
)

var (
	errOutOfOrder   = errors.New("the node sent an invalid message, or one out of order")
	errWentBack     = errors.New("the node is at an earlier revision than this verifier")
	errOtherCluster = errors.New("the node belongs to another cluster, or to this cluster before a restore")
	errGap          = errors.New("the node skipped changes or the cluster's clock was set back, so the verifier reloads its view")
)

// feed applies the messages of one Watch stream to a validator, by the rules of decision 0022. It
// does no I/O. After an error, the stream must end.
type feed struct {
	*validator
	requestedAge time.Duration // Zero asks for the cluster's default.

	since      uint64 // The revision to resume from, or zero.
	hasTerms   bool
	snapshot   *view // The parts so far.
	isLive     bool  // Whether the snapshot or the first delta has arrived.
	at         uint64
	unanswered time.Duration // When the outstanding ping was sent, or zero.
	hasNews    bool          // Whether a change has been applied since the last ping.
}

// open returns the stream's first message.
func (f *feed) open() *pb.WatchRequest {
	request := &pb.WatchRequest{MaxAgeMs: uint64(f.requestedAge.Milliseconds())}
	if f.since = f.view.revision; f.since > 0 {
		request.Since = f.view.position.String()
	}
	return request
}

func (f *feed) ping(now time.Duration) *pb.Ping {
	f.unanswered, f.hasNews = now, false
	return &pb.Ping{Sent: uint64(now), Revision: f.view.revision}
}

// granted converts a maximum age from a node, which must not exceed the requested one.
func (f *feed) granted(milliseconds uint64) time.Duration {
	age := time.Duration(min(milliseconds, math.MaxInt32)) * time.Millisecond
	if f.requestedAge > 0 {
		return min(age, f.requestedAge)
	}
	return age
}

func (f *feed) receive(message *pb.WatchResponse) error {
	defer f.publish()
	var err error
	switch event := message.GetEvent().(type) {
	case *pb.WatchResponse_Terms:
		err = f.receiveTerms(event.Terms)
	case *pb.WatchResponse_Snapshot:
		err = f.receivePart(event.Snapshot)
	case *pb.WatchResponse_Delta:
		err = f.receiveDelta(event.Delta)
	case *pb.WatchResponse_Pong:
		err = f.receivePong(event.Pong)
	}
	if err == errGap {
		f.view = newView(f.view.cluster)
	}
	return err
}

func (f *feed) receiveTerms(terms *pb.Terms) error {
	at, ok := parsePosition(terms.GetConsistencyToken())
	if !ok || terms.GetMaxAgeMs() == 0 || terms.GetRhoPercent() >= 100 {
		return errOutOfOrder
	}
	if at.cluster != f.view.cluster {
		if f.hasTerms || at.cluster.generation <= f.view.cluster.generation {
			return errOtherCluster
		}
		f.view, f.since = newView(at.cluster), 0
	}
	f.terms, f.hasTerms = terms, true
	f.view.maxAge = min(f.view.maxAge, f.granted(terms.GetMaxAgeMs()))
	return nil
}

// receivePart builds a new view beside the current one, which stays in use until the last part.
func (f *feed) receivePart(part *pb.ViewSnapshot) error {
	if !f.hasTerms || f.isLive {
		return errOutOfOrder
	}
	if f.snapshot == nil {
		f.snapshot = newView(f.view.cluster)
	}
	next := f.snapshot
	if err := next.apply(part.GetChanges()); err != nil || !part.GetLast() {
		return err
	}
	next.reach(part.GetRevision())
	if at, _ := parsePosition(part.GetConsistencyToken()); at != next.position {
		return errOutOfOrder
	}
	if next.revision < f.view.revision {
		return errWentBack
	}
	next.asOf, next.maxAge, next.nextKey = f.view.asOf, f.view.maxAge, max(next.nextKey, f.view.nextKey)
	f.view = next
	f.snapshot, f.isLive, f.at, f.hasNews = nil, true, next.revision, true
	return nil
}

func (f *feed) receiveDelta(delta *pb.ViewDelta) error {
	if !f.hasTerms || f.snapshot != nil {
		return errOutOfOrder
	}
	if !f.isLive {
		if f.at = f.since; f.since == 0 {
			return errGap
		}
	}
	switch {
	case delta.GetPrevious() != f.at:
		return errGap
	case delta.GetRevision() < f.at:
		return errWentBack
	case len(delta.GetChanges()) > 0 && delta.GetRevision() <= f.view.revision:
		return errGap // A pong has claimed that these changes were sent.
	}
	if err := f.view.apply(delta.GetChanges()); err != nil {
		return err
	}
	f.isLive, f.at = true, delta.GetRevision()
	f.view.reach(max(f.view.revision, f.at))
	for _, change := range delta.GetChanges() {
		f.hasNews = f.hasNews || change.GetTime() == 0
	}
	return nil
}

// receivePong makes the view fresh as of sent - κ·age. Nothing else makes it fresher.
func (f *feed) receivePong(pong *pb.Pong) error {
	sent := f.unanswered
	if !f.isLive || sent == 0 || pong.GetSent() != uint64(sent) {
		return errOutOfOrder
	}
	if pong.GetRevision() < f.view.revision {
		return errWentBack
	}
	f.unanswered, f.view.revision = 0, pong.GetRevision()
	rho := uint64(f.terms.GetRhoPercent())
	// The limit of twelve days prevents an overflow, and is longer than any maximum age.
	age := time.Duration(min(pong.GetAgeUs(), 1<<40)*(100+rho)/(100-rho)+1) * time.Microsecond
	if asOf := sent - age; asOf > f.view.asOf {
		f.view.asOf, f.view.maxAge = asOf, f.granted(min(pong.GetMaxAgeMs(), f.terms.GetMaxAgeMs()))
	}
	return nil
}
