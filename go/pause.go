package chancery

import (
	"context"
	"sync"
	"time"
)

const (
	// minPause is the shortest gap between two calls to observe that counts as a pause of the
	// process.
	minPause = 500 * time.Millisecond
	// refreshTimeout is how long requests wait for the verifier's view to become fresh after a
	// pause of the process. The connection to the node may have been dropped silently during the
	// pause, so this leaves time for a ping to time out and reveal that.
	refreshTimeout = 3 * time.Second
)

// pauses detects periods in which the process did not run, as on a serverless platform that freezes
// it between requests.
type pauses struct {
	mu       sync.Mutex
	seen     time.Duration // The uptime of the last observation.
	until    time.Duration // The uptime until which requests wait.
	failures int           // The streams that have failed since the pause.
}

// observe records that the process is running at now, and detects a pause since the previous call.
// It returns how much longer requests may wait for a fresh view after the latest pause.
func (p *pauses) observe(now time.Duration) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.seen != 0 && now-p.seen >= minPause {
		p.until, p.failures = now+refreshTimeout, 0
	}
	p.seen = max(p.seen, now)
	return p.until - now
}

// failed records that a revocation stream failed, so that requests stop waiting for a fresh view
// when no node is reachable. The wait ends after nodes+1 failures since the pause: one for each
// node, and one for the stream that was open before the pause.
func (p *pauses) failed(nodes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failures++; p.failures > nodes {
		p.until = 0
	}
}

// awaitRefresh waits for the verifier's stale view to become fresh, if the process has just resumed
// from a pause. If the view is stale for another reason, such as a cluster outage, it returns at
// once.
func (v *Verifier) awaitRefresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	defer v.catchingUp.Add(-1)
	if v.catchingUp.Add(1) > maxCatchingUp {
		return
	}
	for {
		latest := v.progress.Load()
		_, now := v.now()
		left := v.pauses.observe(now)
		if left <= 0 || v.Ready() || v.isClosed.Load() {
			return
		}
		notify(v.wake) // The follower's timers stop while the machine is suspended.
		select {
		case <-latest.next:
		case <-time.After(left):
		case <-ctx.Done():
			return
		}
	}
}
