package main

import (
	"context"
	"errors"
	"log"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	chanceryv1 "chancery/v1"
)

const (
	minTimeout = 2 * time.Second
	retryDelay = 250 * time.Millisecond
)

// A ping carries the monotonic time since this instant.
var start = time.Now()

// A View is a copy of the revocation state.
type View interface {
	Clear()
	Apply(*chanceryv1.ViewChange)
}

// A Follower keeps a view current, and knows how old it is. Hold RLock to read it or its view.
type Follower struct {
	sync.RWMutex
	View     View
	Terms    *chanceryv1.Terms
	Revision uint64 // The view has every change up to this revision.

	loading   bool      // This stream is in the middle of a snapshot.
	since     string    // Where to resume. Empty until a snapshot is complete.
	previous  uint64    // The revision that the next delta must continue from.
	currentAt time.Time // When the view was last known to be complete.
	maxAge    time.Duration
}

// IsFresh reports whether the view is recent enough to accept a token.
func (f *Follower) IsFresh(now time.Time) bool {
	return now.Before(f.currentAt.Add(f.maxAge))
}

// Run follows one node after another, and never returns.
func (f *Follower) Run(nodes []string, mutualTLS credentials.TransportCredentials, maxAgeMs uint64) {
	for {
		for _, node := range nodes {
			log.Printf("%s: %v", node, f.follow(node, mutualTLS, maxAgeMs))
			time.Sleep(retryDelay)
		}
	}
}

// follow reads one stream, and returns why it ended.
func (f *Follower) follow(node string, mutualTLS credentials.TransportCredentials, maxAgeMs uint64) error {
	connection, err := grpc.NewClient(node, grpc.WithTransportCredentials(mutualTLS))
	if err != nil {
		return err
	}
	defer connection.Close()
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	timeout := time.AfterFunc(minTimeout, func() { cancel(errors.New("the node did not answer in time")) })
	defer timeout.Stop()

	stream, err := chanceryv1.NewRevocationServiceClient(connection).Watch(ctx)
	if err != nil {
		return errors.Join(context.Cause(ctx), err)
	}
	f.loading = false
	// If a Send fails, Recv returns the reason.
	_ = stream.Send(&chanceryv1.WatchRequest{MaxAgeMs: maxAgeMs, Since: f.since})
	for pinging := false; ; {
		response, err := stream.Recv()
		if err != nil {
			return errors.Join(context.Cause(ctx), err)
		}
		if err := f.receive(response); err != nil {
			return err
		}
		if !pinging && (response.GetDelta() != nil || response.GetSnapshot().GetLast()) {
			pinging = true
			go f.ping(ctx, stream)
		}
		// A node that sends deltas but no pongs cannot keep the view fresh.
		if response.GetDelta() == nil {
			timeout.Reset(max(minTimeout, 2*f.pingInterval()))
		}
	}
}

func (f *Follower) ping(ctx context.Context, stream chanceryv1.RevocationService_WatchClient) {
	for ctx.Err() == nil {
		f.RLock()
		ping := &chanceryv1.Ping{Sent: uint64(time.Since(start)), Revision: f.Revision}
		interval := f.pingInterval()
		f.RUnlock()
		_ = stream.Send(&chanceryv1.WatchRequest{Ping: ping})
		time.Sleep(interval)
	}
}

func (f *Follower) pingInterval() time.Duration {
	return time.Duration(f.Terms.GetMaxAgeMs()) * time.Millisecond / 5
}

// receive handles one message. After an error, the stream must not be read any further.
func (f *Follower) receive(response *chanceryv1.WatchResponse) error {
	f.Lock()
	defer f.Unlock()
	switch event := response.Event.(type) {
	case *chanceryv1.WatchResponse_Terms:
		f.Terms = event.Terms
		f.maxAge = min(f.maxAge, time.Duration(event.Terms.MaxAgeMs)*time.Millisecond)
	case *chanceryv1.WatchResponse_Snapshot:
		part := event.Snapshot
		if !f.loading {
			f.clear()
		}
		f.loading = !part.Last
		// Only the last part has a revision and a consistency token.
		return f.apply(part.Changes, part.Revision, part.ConsistencyToken)
	case *chanceryv1.WatchResponse_Delta:
		delta := event.Delta
		if delta.Previous != f.previous {
			f.clear()
			return errors.New("changes are missing")
		}
		return f.apply(delta.Changes, delta.Revision, delta.ConsistencyToken)
	case *chanceryv1.WatchResponse_Pong:
		pong, rho := event.Pong, float64(f.Terms.GetRhoPercent())
		nodeAge := time.Duration(float64(pong.AgeUs) * (100 + rho) / (100 - rho) * float64(time.Microsecond))
		f.currentAt = start.Add(time.Duration(pong.Sent) - nodeAge)
		f.maxAge = time.Duration(pong.MaxAgeMs) * time.Millisecond
		f.Revision = max(f.Revision, pong.Revision)
	}
	return nil
}

func (f *Follower) apply(changes []*chanceryv1.ViewChange, revision uint64, since string) error {
	for _, change := range changes {
		if change.Change == nil {
			f.clear()
			return errors.New("unknown kind of change: update the stubs")
		}
		f.View.Apply(change)
	}
	f.since, f.previous, f.Revision = since, revision, max(f.Revision, revision)
	return nil
}

func (f *Follower) clear() {
	f.View.Clear()
	f.since, f.previous, f.Revision, f.currentAt = "", 0, 0, time.Time{}
}
