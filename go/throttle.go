package chancery

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "chancery/v1"
)

const (
	throttlePeriod = 5 * time.Minute  // A throttle's limit is per this period.
	throttleBurst  = 10 * time.Second // An agent may make this long's worth of calls at once.
)

// callPolicy applies the cluster's throttles with a local token bucket (decision 0053).
type callPolicy struct {
	at          position // Only the follower uses it.
	isSensitive atomic.Bool
	// buckets has each bucket under the agent's ID, and under the grant set name that the tokens
	// of agents created from that template have. The map is immutable, and nil without throttles.
	buckets atomic.Pointer[map[string]*bucket]

	mu sync.Mutex // Guards each bucket's fullAt. Only the calls of throttled agents take it.
}

type bucket struct {
	limits []limit
	fullAt time.Duration // The uptime at which the bucket is full again.
}

type limit struct{ calls, untilMs uint64 }

func (p *callPolicy) revisionIn(cluster clusterID) uint64 {
	if p.at.cluster != cluster {
		return 0
	}
	return p.at.revision
}

// replace sets the policy. An agent whose throttles are unchanged keeps its bucket.
func (p *callPolicy) replace(policy *pb.WatchCallPolicyResponse, audience string) {
	at, ok := parsePosition(policy.GetConsistencyToken())
	if ok && at.revision < p.revisionIn(at.cluster) {
		return // A lagging node must not undo a throttle that this verifier has acknowledged.
	}
	p.at = at
	p.isSensitive.Store(slices.ContainsFunc(policy.GetSensitiveAudiences(), func(pattern string) bool {
		prefix, isPrefix := strings.CutSuffix(pattern, "*")
		return pattern == audience || isPrefix && strings.HasPrefix(audience, prefix)
	}))
	buckets := map[string]*bucket{}
	for _, throttle := range policy.GetThrottles() {
		agent := throttle.GetAgent()
		if buckets[agent] == nil {
			hash := sha256.Sum256([]byte(agent))
			buckets[agent] = &bucket{}
			buckets[fmt.Sprintf("template@%x", hash[:16])] = buckets[agent]
		}
		buckets[agent].limits = append(buckets[agent].limits, limit{max(throttle.GetCalls(), 1), throttle.GetUntilMs()})
	}
	if len(buckets) == 0 {
		p.buckets.Store(nil)
		return
	}
	if previous := p.buckets.Load(); previous != nil {
		for name, b := range buckets {
			if old := (*previous)[name]; old != nil && slices.Equal(old.limits, b.limits) {
				buckets[name] = old
			}
		}
	}
	p.buckets.Store(&buckets)
}

// take counts a call against every throttled agent in the token. If one is over its limit, it
// counts against none, and returns the time to wait.
func (p *callPolicy) take(c *Claims, clock func() (time.Time, time.Duration)) (wait time.Duration) {
	buckets := p.buckets.Load()
	isThrottled := func(name string) bool { return (*buckets)[name] != nil }
	if buckets == nil || !slices.ContainsFunc(c.agents, isThrottled) && !slices.ContainsFunc(c.sets, isThrottled) {
		return 0
	}
	wall, now := clock()
	p.mu.Lock()
	defer p.mu.Unlock()
	counted := map[*bucket]time.Duration{}
	for _, name := range slices.Concat(c.agents, c.sets) {
		b := (*buckets)[name]
		if b == nil {
			continue
		}
		if cost, left := b.cost(wall); left > 0 {
			counted[b] = max(b.fullAt, now) + cost
			wait = max(wait, min(counted[b]-now-max(throttleBurst, cost), left))
		}
	}
	if wait == 0 {
		for b, fullAt := range counted {
			b.fullAt = fullAt
		}
	}
	return wait
}

// cost returns the time between calls under the lowest active limit, and how long that applies.
func (b *bucket) cost(now time.Time) (cost, left time.Duration) {
	for _, l := range b.limits {
		interval := time.Duration(uint64(throttlePeriod) / l.calls)
		if until := time.UnixMilli(int64(l.untilMs)); until.After(now) && interval > cost {
			cost, left = interval, until.Sub(now)
		}
	}
	return cost, left
}
