package chancery

import (
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Calls beyond these limits are only counted, and appear as a gap.
const (
	maxRecords   = 50_000 // For each shard.
	maxAnonymous = 1_000  // For each shard. Callers without a valid token cannot crowd out the others.
	recordBlock  = 1_000  // A shard reserves its further records in blocks of this size.
	maxBlocks    = 200    // For all shards, which may each have a record of the same token.
)

const (
	sendAt       = 4_000       // The records in a shard that cause an early report.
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

// tally has the counts of some calls.
type tally struct {
	counts  map[call]*callCount
	dropped uint64
}

// add merges n into the call's record. If there is none, it creates one if hasCapacity agrees.
func (t *tally) add(c call, n callCount, hasCapacity func() bool) {
	if c.isSeparate && c.claims != nil {
		c.serial = len(t.counts) + 1
	}
	switch sum := t.counts[c]; {
	case sum != nil && sum.count <= math.MaxUint32-n.count:
		*sum = callCount{min(sum.firstMs, n.firstMs), max(sum.lastMs, n.lastMs), sum.count + n.count}
	case sum != nil || !hasCapacity():
		t.dropped += uint64(n.count)
	default:
		if t.counts == nil {
			t.counts = map[call]*callCount{}
		}
		t.counts[c] = new(n)
	}
}

// callCounts counts calls in shards. A call never waits for another: it claims the shard that its
// processor used last, or else any free shard, or else adds one. Only [callCounts.take] waits.
type callCounts struct {
	full   chan struct{}
	shards atomic.Pointer[callShard] // A list that only grows.
	recent sync.Pool                 // Of *callShard, for each processor.
	blocks atomic.Int32
}

// callShard belongs to the goroutine that has set isClaimed.
type callShard struct {
	next *callShard // Immutable.
	_    [128]byte  // The padding gives the fields below their own cache lines.

	isClaimed atomic.Bool
	tally
	anonymous int
	blocks    int32
	running   []*admission // Accepted calls. Those that have been counted are removed lazily.
	_         [128]byte
}

func (s *callShard) tryClaim() bool {
	return !s.isClaimed.Load() && s.isClaimed.CompareAndSwap(false, true)
}

func (l *callCounts) claim() *callShard {
	if s, ok := l.recent.Get().(*callShard); ok && s.tryClaim() {
		return s
	}
	for {
		first := l.shards.Load()
		for s := first; s != nil; s = s.next {
			if s.tryClaim() {
				return s
			}
		}
		s := &callShard{next: first}
		if s.isClaimed.Store(true); l.shards.CompareAndSwap(first, s) {
			return s
		}
	}
}

func (l *callCounts) release(s *callShard) {
	s.isClaimed.Store(false)
	l.recent.Put(s)
}

func (l *callCounts) record(c call) {
	s := l.claim()
	defer l.release(s)
	l.count(s, c, time.Now())
}

// begin holds back the record of an accepted call, because its handler may still refuse it.
func (l *callCounts) begin(a *admission) {
	s := l.claim()
	defer l.release(s)
	if len(s.running) == cap(s.running) {
		s.running = slices.DeleteFunc(s.running, func(a *admission) bool { return a.isCounted.Load() })
		s.running = slices.Grow(s.running, len(s.running)) // Keeps the cost for each call constant.
	}
	s.running = append(s.running, a)
}

// end records a call as accepted, unless it has been recorded.
func (l *callCounts) end(a *admission) {
	s := l.claim() // Before isCounted is set, so that take waits for the count.
	defer l.release(s)
	l.countOnce(s, a)
}

// refuse records a refusal in place of the accepted call, or in addition if that has been recorded.
func (l *callCounts) refuse(a *admission, tool, reason string) {
	refused := a.call
	refused.tool, refused.outcome = tool, reason
	s := l.claim()
	defer l.release(s)
	a.isCounted.Store(true)
	l.count(s, refused, time.Now())
}

func (l *callCounts) countOnce(s *callShard, a *admission) {
	if !a.isCounted.Swap(true) {
		l.count(s, a.call, a.began)
	}
}

func (l *callCounts) count(s *callShard, c call, at time.Time) {
	s.add(c, callCount{at.UnixMilli(), at.UnixMilli(), 1}, func() bool { return l.reserve(s, c) })
}

// reserve reports whether the shard may have another record.
func (l *callCounts) reserve(s *callShard, c call) bool {
	records := len(s.counts)
	if records >= maxRecords || c.claims == nil && s.anonymous >= maxAnonymous {
		return false
	}
	if records > 0 && records%recordBlock == 0 {
		if l.blocks.Load() >= maxBlocks {
			return false
		}
		l.blocks.Add(1)
		s.blocks++
	}
	if c.claims == nil {
		s.anonymous++
	}
	if records+1 == sendAt {
		notify(l.full)
	}
	return true
}

// take removes and returns the counts, including the running calls that are at least minAge old.
func (l *callCounts) take(minAge time.Duration) (sum tally) {
	l.visit(func(s *callShard) {
		s.running = slices.DeleteFunc(s.running, func(a *admission) bool {
			if time.Since(a.began) >= minAge {
				l.countOnce(s, a)
			}
			return a.isCounted.Load()
		})
	})
	// A call may end in another shard than it began in, so the counts need a second pass.
	var parts []tally
	l.visit(func(s *callShard) {
		parts = append(parts, s.tally)
		l.blocks.Add(-s.blocks)
		s.tally, s.anonymous, s.blocks = tally{}, 0, 0
	})
	for _, part := range parts {
		sum.dropped += part.dropped
		for c, n := range part.counts {
			sum.add(c, *n, func() bool { return true })
		}
	}
	return sum
}

// visit claims each shard in turn.
func (l *callCounts) visit(f func(*callShard)) {
	for s := l.shards.Load(); s != nil; s = s.next {
		for !s.tryClaim() {
			runtime.Gosched()
		}
		f(s)
		s.isClaimed.Store(false)
	}
}
