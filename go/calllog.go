package chancery

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	pb "chancery/v1"
)

const (
	batchBytes = 60 << 10
	heartbeat  = 3 * time.Second // While reporting is open, the cluster expects a batch every five seconds.
	closeAfter = time.Minute
)

// callLog counts calls, and reports them to the cluster's call log once a second (decision 0052).
type callLog struct {
	client   *Client
	audience string
	callCounts

	// Only the sender uses these.
	process, sequence  uint64
	batches            []*pb.RecordCallsRequest // Each is repeated unchanged until a node answers.
	lost               uint64                   // Calls that the cluster refused to record.
	isOpen             bool
	lastCall, lastSent time.Time
	warning            string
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
	minAge := awaitHandler
	if !stayOpen {
		minAge = 0
	}
	taken := l.take(minAge)
	hasCalls := len(taken.counts) > 0 || taken.dropped > 0
	if hasCalls {
		l.lastCall = time.Now()
	}
	wasOpen := l.isOpen
	l.isOpen = stayOpen && time.Since(l.lastCall) < closeAfter
	if !hasCalls && l.isOpen == wasOpen && (!l.isOpen || time.Since(l.lastSent) < heartbeat) {
		return nil
	}
	batch, size := l.newBatch(), 0
	batch.Dropped, l.lost = taken.dropped+l.lost, 0
	for c, n := range taken.counts {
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
