package chancery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"google.golang.org/grpc"

	pb "chancery/v1"
)

const (
	minPingInterval = 50 * time.Millisecond
	minPingTimeout  = 500 * time.Millisecond
	// silenceTimeout limits the wait for each message until the view is complete, and for throttles.
	silenceTimeout = 2 * time.Second
	// goodbye is the revision that a closed verifier reports, so that no command waits for it.
	goodbye = math.MaxUint64
)

// follow keeps the view current, and fails over between nodes, until ctx ends.
func (v *Verifier) follow(ctx context.Context) {
	v.client.members.awaitChoice(ctx)
	for failures := 0; ; failures++ {
		n, usable := v.client.members.pick()
		s := &subscription{verifier: v, feed: feed{validator: &v.validator, requestedAge: v.maxAge}}
		began := time.Now()
		err := s.run(ctx, n)
		if v.isClosed.Load() || ctx.Err() != nil {
			return
		}
		if !s.answeredAt.IsZero() {
			// The stream worked, so a slow handshake did not cause its failure.
			failures, began = 0, s.answeredAt
			n.conn.succeeded()
		}
		if failures&(failures-1) == 0 { // Repeated failures are logged ever more rarely.
			slog.Info("chancery: the revocation stream ended; switching nodes", "node", n.address, "error", err)
		}
		v.pauses.failed(usable)
		v.announce(fmt.Errorf("%s: %w", n.address, err))
		v.client.members.avoid(n, began)
		if !sleep(ctx, backoff(20*time.Millisecond, 500*time.Millisecond, failures)) {
			return
		}
	}
}

// subscription follows the revocations and the throttles at one node.
type subscription struct {
	verifier *Verifier
	feed     feed
	policies <-chan received[pb.WatchCallPolicyResponse]

	lastMessage, lastPing time.Duration
	reported              uint64    // The revision in the last ping.
	answeredAt            time.Time // When the node first answered a ping.
}

func (s *subscription) run(ctx context.Context, n *node) error {
	conn := n.conn
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Opening a stream blocks while the connection is being established.
	opening := time.AfterFunc(silenceTimeout, cancel)
	stream, err := pb.NewRevocationServiceClient(conn).Watch(ctx)
	if !opening.Stop() {
		return errors.New("the node did not accept a connection in time")
	}
	if err != nil {
		return nodeError(err)
	}
	_ = stream.Send(s.feed.open()) // Recv returns the status of a failed stream.
	messages := receiveAll(ctx, func() (grpc.ServerStreamingClient[pb.WatchResponse], error) { return stream, nil })
	s.lastMessage = uptime()

	for s.reported != goodbye || s.feed.unanswered != 0 {
		now := uptime()
		wait := s.nextAction() - now
		if wait <= 0 {
			if !s.feed.isLive || s.feed.unanswered != 0 {
				return errors.New("the node did not answer in time")
			}
			_ = stream.Send(&pb.WatchRequest{Ping: s.ping(now)})
			continue
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(min(wait, time.Second)): // Timers stop while the machine is suspended.
		case <-s.verifier.wake:
		case policy := <-s.policies:
			err = s.receivePolicy(policy)
		case message := <-messages:
			if message.err == nil {
				s.verifier.client.members.announced(n, message.value.MembersVersion)
			}
			hadTerms := s.feed.hasTerms
			// Only a node whose cluster ID has been accepted may set throttles.
			if err = s.receive(message); !hadTerms && s.feed.hasTerms {
				s.policies = receiveAll(ctx, func() (grpc.ServerStreamingClient[pb.WatchCallPolicyResponse], error) {
					return pb.NewCallServiceClient(conn).WatchCallPolicy(ctx, &pb.WatchCallPolicyRequest{})
				})
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// nextAction returns the uptime at which the node's answer is overdue, or else a ping is due.
func (s *subscription) nextAction() time.Duration {
	v, f := s.verifier, &s.feed
	maxAge := f.granted(f.terms.GetMaxAgeMs())
	if f.view.maxAge > 0 {
		maxAge = min(maxAge, f.view.maxAge)
	}
	switch {
	case !f.isLive:
		return s.lastMessage + silenceTimeout
	case f.unanswered != 0:
		return f.unanswered + max(maxAge/3, minPingTimeout)
	case s.lastPing == 0:
		return 0
	case f.hasNews, v.isClosed.Load(), s.reported < v.policy.revisionIn(f.view.cluster),
		f.view.asOf <= time.Duration(v.proofWanted.Load()):
		return s.lastPing + minPingInterval
	}
	return s.lastPing + max(maxAge/5, minPingInterval)
}

// ping acknowledges the view's revision, after it has ended the streams that the view revokes.
func (s *subscription) ping(now time.Duration) *pb.Ping {
	ping := s.feed.ping(now)
	if s.verifier.isClosed.Load() {
		ping.Revision = goodbye
	}
	s.verifier.endInvalid()
	s.lastPing, s.reported = now, ping.Revision
	return ping
}

// receive applies a message once the throttles are as new as it requires. Pings and freshness
// therefore cover throttles too (decision 0060).
func (s *subscription) receive(message received[pb.WatchResponse]) error {
	if message.err != nil {
		return nodeError(message.err)
	}
	required := message.value.GetPolicy().GetThrottles()
	for s.feed.hasTerms && s.verifier.policy.revisionIn(s.feed.view.cluster) < required {
		select {
		case <-time.After(silenceTimeout):
			return errors.New("the node did not send the latest throttles")
		case policy := <-s.policies:
			if err := s.receivePolicy(policy); err != nil {
				return err
			}
		}
	}
	s.lastMessage = uptime()
	if err := s.feed.receive(message.value); err != nil {
		return err
	}
	if message.value.GetPong() != nil {
		s.answeredAt = cmp.Or(s.answeredAt, time.Now())
		s.verifier.announce(nil)
	}
	return nil
}

func (s *subscription) receivePolicy(policy received[pb.WatchCallPolicyResponse]) error {
	if policy.err != nil {
		return nodeError(policy.err)
	}
	s.verifier.policy.replace(policy.value, s.verifier.audience)
	return nil
}

type received[T any] struct {
	value *T
	err   error
}

// receiveAll opens a stream and delivers its messages, and last its error, until ctx ends.
func receiveAll[T any](ctx context.Context, open func() (grpc.ServerStreamingClient[T], error)) <-chan received[T] {
	c := make(chan received[T], 1)
	go func() {
		stream, err := open()
		for more := true; more; more = err == nil {
			var value *T
			if err == nil {
				value, err = stream.Recv()
			}
			select {
			case c <- received[T]{value, err}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return c
}
