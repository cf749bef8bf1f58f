package chancery

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	pb "chancery/v1"
)

const (
	maxRecords   = 50_000 // Further calls are only counted, and appear as a gap.
	maxAnonymous = 1_000  // Callers without a valid token cannot crowd out the others.
	sendAt       = 4_000
	batchBytes   = 60 << 10
	heartbeat    = 3 * time.Second // While reporting is open, the cluster expects a batch every five seconds.
	closeAfter   = time.Minute
	awaitHandler = time.Second // How long the record of a call waits for its handler's refusal.
)

// call has the attributes by which calls are counted together.
type call struct {
	claims       *Claims // Nil without a valid signature.
	method, tool string
	outcome      string
	isSeparate   bool // Each call to a sensitive audience gets its own record.
	serial       int  // Keeps separate calls apart.
}

type callCount struct {
	firstMs, lastMs int64
	count           uint32
}

// callLog counts calls, and reports them to the cluster's call log once a second (decision 0052).
type callLog struct {
	client   *Client
	audience string
	full     chan struct{}

	mu        sync.Mutex
	counts    map[call]*callCount
	running   map[*admission]struct{} // Accepted calls that are not counted yet.
	anonymous int
	dropped   uint64

	// Only the sender uses these.
	process, sequence  uint64
	batches            []*pb.RecordCallsRequest // Each is repeated unchanged until a node answers.
	lost               uint64                   // Calls that the cluster refused to record.
	isOpen             bool
	lastCall, lastSent time.Time
	warning            string
}

func (l *callLog) record(c call) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.count(c, time.Now())
}

// begin holds back the record of an accepted call, because its handler may still refuse it.
func (l *callLog) begin(a *admission) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running == nil {
		l.running = map[*admission]struct{}{}
	}
	l.running[a] = struct{}{}
}

// end records a call as accepted, unless it has been recorded.
func (l *callLog) end(a *admission) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, isRunning := l.running[a]; isRunning {
		delete(l.running, a)
		l.count(a.call, a.began)
	}
}

// refuse records a refusal in place of the accepted call, or in addition if that has been recorded.
func (l *callLog) refuse(a *admission, tool, reason string) {
	refused := a.call
	refused.tool, refused.outcome = tool, reason
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.running, a)
	l.count(refused, time.Now())
}

// count needs l.mu.
func (l *callLog) count(c call, at time.Time) {
	now := at.UnixMilli()
	if c.isSeparate && c.claims != nil {
		c.serial = len(l.counts) + 1
	}
	if n := l.counts[c]; n != nil && n.count < math.MaxUint32 {
		n.count, n.firstMs, n.lastMs = n.count+1, min(now, n.firstMs), max(now, n.lastMs)
		return
	} else if n != nil || len(l.counts) >= maxRecords || c.claims == nil && l.anonymous >= maxAnonymous {
		l.dropped++
		return
	}
	if l.counts == nil {
		l.counts = map[call]*callCount{}
	}
	if c.claims == nil {
		l.anonymous++
	}
	l.counts[c] = &callCount{now, now, 1}
	if len(l.counts) == sendAt {
		notify(l.full)
	}
}

func (l *callLog) report(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.full:
		case <-time.After(time.Second):
		}
		if err := l.send(ctx, true); err != nil && ctx.Err() == nil {
			l.warn(err.Error())
		}
	}
}

func (l *callLog) warn(why string) {
	if why != l.warning {
		l.warning = why
		slog.Warn("chancery: the cluster did not record calls", "error", why)
	}
}

// send reports the waiting calls. While reporting is open, the cluster shows a gap if this process
// vanishes. It closes after a minute without calls, or if stayOpen is false.
func (l *callLog) send(ctx context.Context, stayOpen bool) error {
	if err := l.sendBatches(ctx); err != nil {
		return err
	}
	l.mu.Lock()
	for a := range l.running {
		if !stayOpen || time.Since(a.began) >= awaitHandler {
			delete(l.running, a)
			l.count(a.call, a.began)
		}
	}
	counts, dropped := l.counts, l.dropped
	l.counts, l.anonymous, l.dropped = nil, 0, 0
	l.mu.Unlock()

	hasCalls := len(counts) > 0 || dropped > 0
	if hasCalls {
		l.lastCall = time.Now()
	}
	wasOpen := l.isOpen
	l.isOpen = stayOpen && time.Since(l.lastCall) < closeAfter
	if !hasCalls && l.isOpen == wasOpen && (!l.isOpen || time.Since(l.lastSent) < heartbeat) {
		return nil
	}
	batch, size := l.newBatch(), 0
	batch.Dropped, l.lost = dropped+l.lost, 0
	for c, n := range counts {
		entry := l.entry(c, n)
		entrySize := proto.Size(entry) + 4
		if size += entrySize; size > batchBytes {
			batch, size = l.newBatch(), entrySize
		}
		batch.Tokens = append(batch.Tokens, entry)
	}
	return l.sendBatches(ctx)
}

func (l *callLog) newBatch() *pb.RecordCallsRequest {
	if l.sequence == 0 {
		l.process = rand.Uint64()
	}
	l.sequence++
	l.lastSent = time.Now()
	batch := &pb.RecordCallsRequest{Process: l.process, Sequence: l.sequence, TimeMs: uint64(l.lastSent.UnixMilli()), IsOpen: l.isOpen}
	l.batches = append(l.batches, batch)
	return batch
}

func (l *callLog) entry(c call, n *callCount) *pb.DetailedCalls {
	token := &pb.CallToken{Audience: l.audience}
	if claims := c.claims; claims != nil {
		token.TokenId, token.Subject, token.Actors = claims.TokenID(), claims.Subject(), claims.Actors()
		for _, set := range claims.sets {
			if number, ok := strings.CutPrefix(set, "instance@"); ok && token.Instance == 0 {
				token.Instance, _ = strconv.ParseUint(number, 10, 64)
			}
		}
	}
	outcome := pb.CallOutcome_CALL_OUTCOME_REFUSED
	switch c.outcome {
	case valid:
		outcome = pb.CallOutcome_CALL_OUTCOME_ACCEPTED
	case reasonAgentThrottled:
		outcome = pb.CallOutcome_CALL_OUTCOME_THROTTLED
	}
	return &pb.DetailedCalls{Token: token, Calls: []*pb.DetailedCall{{
		TimeMs: uint64(n.firstMs), SpanMs: uint32(n.lastMs - n.firstMs), Count: n.count,
		Method: c.method, Tool: c.tool, Outcome: outcome, Reason: c.outcome,
	}}}
}

func (l *callLog) sendBatches(ctx context.Context) (refused error) {
	for ; len(l.batches) > 0; l.batches = l.batches[1:] {
		batch, response := l.batches[0], &pb.RecordCallsResponse{}
		var refusal *Error
		_, err := l.client.invoke(ctx, pb.CallService_RecordCalls_FullMethodName, batch, response)
		switch {
		case errors.As(err, &refusal) && refusal.isFinal():
			refused = err
			l.lost += batch.GetDropped()
			for _, entry := range batch.GetTokens() {
				l.lost += uint64(entry.GetCalls()[0].GetCount())
			}
		case err != nil:
			return err
		case len(response.GetRefusedAudiences()) > 0:
			refused = errors.New("use the profile of a service that is registered with the audience " + l.audience)
		}
	}
	return refused
}
