package chancery

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "chancery/v1"
)

const (
	maxMintStreams = 4   // For each node, which signs the requests of one stream in order.
	mintWindow     = 256 // The most unanswered requests on one stream.
	mintStreak     = 3   // After this many successful unary mints in a row, the next one opens a stream.

	maxStreamedBytes = 32 << 10 // Half of a node's limit for a message.

	mintStreakGap   = 5 * time.Second  // A longer gap between two mints ends a streak.
	mintStreamPause = 5 * time.Second  // How long mints are unary calls after a failure.
	mintStreamIdle  = 15 * time.Second // A stream is closed after this long without a response.
)

// minter sends a client's mints to one node. An occasional mint is a unary call, and concurrent or
// frequent mints share a few streams (decision 0076).
//
// A request that its stream does not answer is repeated as a unary call, so no caller gets another
// caller's error.
type minter struct {
	conn        grpc.ClientConnInterface
	idleTimeout time.Duration
	tasks       sync.WaitGroup

	mu          sync.Mutex
	streams     []*mintStream // Those that take requests.
	pausedUntil time.Time
	isClosed    bool
	unary       int // The unary mints in flight.
	streak      int
	lastUnary   time.Time
}

// mintStream is one MintStream call. minter.mu guards the fields after requests.
type mintStream struct {
	requests chan *pb.MintStreamRequest // Closed when the stream leaves minter.streams.

	answered uint64                        // The sequence number of pending[0].
	pending  []chan *pb.MintStreamResponse // Each is closed if the stream ends first.
}

// mint makes one attempt. Its error is a gRPC status or an [*Error].
func (m *minter) mint(ctx context.Context, request *MintRequest, response *pb.MintResponse) error {
	if answer := m.enqueue(ctx, request); answer != nil {
		select {
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		case message := <-answer:
			switch outcome := message.GetOutcome().(type) {
			case *pb.MintStreamResponse_Response:
				proto.Merge(response, outcome.Response)
				return nil
			case *pb.MintStreamResponse_Refusal:
				r := outcome.Refusal
				return &Error{Code: codes.Code(r.GetCode()), Reason: r.GetReason(), Cause: r.GetCause(),
					Message: r.GetMessage(), Remedy: r.GetRemedy(), RetryAfter: r.GetRetryAfter().AsDuration()}
			}
		}
	}

	m.mu.Lock()
	m.unary++
	m.mu.Unlock()
	err := m.conn.Invoke(ctx, pb.TokenService_Mint_FullMethodName, request, response)
	if err != nil && nodeError(err).Reason == reasonOverloaded {
		m.pause() // A node sheds only unary calls, and a retry must not evade that.
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil || time.Since(m.lastUnary) >= mintStreakGap {
		m.streak = 0
	}
	if m.unary--; err == nil {
		m.streak, m.lastUnary = m.streak+1, time.Now()
	}
	return err
}

// enqueue puts a request on a stream without blocking, and returns the channel for its response.
// It returns nil if the mint should be a unary call.
func (m *minter) enqueue(ctx context.Context, request *MintRequest) <-chan *pb.MintStreamResponse {
	message := &pb.MintStreamRequest{Request: request}
	headers, _ := metadata.FromOutgoingContext(ctx)
	if values := headers["traceparent"]; len(values) == 1 && isVisible(values[0]) {
		message.Traceparent = values[0]
		delete(headers, "traceparent")
	}
	// A message has no place for other headers, such as a request ID. A request with a consistency
	// token may wait at the node, which would delay the responses behind it.
	if len(headers) > 0 || request.GetMinRevision() != "" || ctx.Err() != nil {
		return nil
	}
	// A message that cannot be sent, or that the node does not read, would end the stream for everyone.
	if encoded, err := proto.Marshal(message); err != nil || len(encoded) > maxStreamedBytes {
		return nil
	}
	answer := make(chan *pb.MintStreamResponse, 1)
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.streamWithCapacity()
	if s == nil {
		return nil
	}
	message.Sequence = s.answered + uint64(len(s.pending))
	s.pending = append(s.pending, answer)
	s.requests <- message
	return answer
}

// streamWithCapacity opens a stream if that is cheaper than a unary call. The caller must hold mu.
func (m *minter) streamWithCapacity() *mintStream {
	for _, s := range m.streams {
		if max(len(s.pending), len(s.requests)) < mintWindow {
			return s
		}
	}
	isBusy := len(m.streams) > 0 || m.unary > 0 || m.streak >= mintStreak && time.Since(m.lastUnary) < mintStreakGap
	if !isBusy || len(m.streams) == maxMintStreams || m.isClosed || time.Now().Before(m.pausedUntil) {
		return nil
	}
	s := &mintStream{requests: make(chan *pb.MintStreamRequest, mintWindow)}
	m.streams, m.streak = append(m.streams, s), 0
	m.tasks.Go(func() {
		m.run(s)
		m.end(s)
	})
	return s
}

// run sends the stream's requests and delivers its responses, until it fails or is idle.
func (m *minter) run(s *mintStream) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	idle := time.AfterFunc(m.idleTimeout, cancel)
	defer idle.Stop()
	stream, err := pb.NewTokenServiceClient(m.conn).MintStream(ctx)
	if err != nil {
		return
	}
	m.tasks.Go(func() {
		for request := range s.requests {
			if stream.Send(request) != nil {
				return // Recv fails too.
			}
		}
		_ = stream.CloseSend()
	})
	for {
		response, err := stream.Recv()
		if err != nil || !m.deliver(s, response) {
			return
		}
		idle.Reset(m.idleTimeout)
	}
}

// deliver reports whether the response is for the oldest unanswered request, as it must be.
func (m *minter) deliver(s *mintStream, response *pb.MintStreamResponse) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(s.pending) == 0 || response.GetSequence() != s.answered {
		return false
	}
	s.pending[0] <- response
	s.pending[0] = nil
	s.pending, s.answered = s.pending[1:], s.answered+1
	return true
}

// end releases the callers that a stream has not answered.
func (m *minter) end(s *mintStream) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.streams, s); i >= 0 {
		m.streams = slices.Delete(m.streams, i, i+1)
		close(s.requests)
		if len(s.pending) > 0 { // The node would probably refuse a new stream too.
			m.pausedUntil = time.Now().Add(mintStreamPause)
		}
	}
	for _, answer := range s.pending {
		close(answer)
	}
}

// pause makes the next mints unary calls, after a failure. A stream stays with its connection and
// its node, whereas a new call can reach another node behind a load balancer. The open streams
// still answer the requests that they have.
func (m *minter) pause() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.streams {
		close(s.requests)
	}
	m.streams, m.pausedUntil = nil, time.Now().Add(mintStreamPause)
}

// close waits for the streams' goroutines. Close the connection first, which ends the streams.
func (m *minter) close() {
	m.mu.Lock()
	m.isClosed = true
	m.mu.Unlock()
	m.tasks.Wait()
}
