package chancery

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"time"
)

const (
	lookupTimeout = time.Minute
	// lookupGrace is how long a lookup may take before the last good addresses are used instead.
	lookupGrace = 100 * time.Millisecond
)

// hostResolver looks up the nodes' names. A lookup continues after its caller has given up, and
// its result is kept, so that a slow name server delays only the first connection to a host.
type hostResolver struct {
	ctx    context.Context // Ends all lookups.
	lookUp lookUpFunc

	mu    sync.Mutex
	hosts map[string]*host
}

// lookUpFunc is the type of [net.Resolver.LookupNetIP].
type lookUpFunc func(ctx context.Context, network, host string) ([]netip.Addr, error)

func newResolver(ctx context.Context, lookUp lookUpFunc) *hostResolver {
	return &hostResolver{ctx: ctx, lookUp: lookUp, hosts: map[string]*host{}}
}

type host struct {
	addresses []netip.Addr  // From the last successful lookup.
	err       error         // The outcome of the last lookup.
	running   chan struct{} // Closed when the lookup in flight ends; nil without one.
	began     time.Time
}

// resolve returns the current addresses of a name, or the last good ones if the lookup is slow or fails.
func (r *hostResolver) resolve(ctx context.Context, name string) ([]netip.Addr, error) {
	known := r.refresh(name)
	if known.running == nil {
		return known.addresses, nil
	}
	var slow <-chan time.Time
	if known.addresses != nil {
		slow = time.After(lookupGrace - time.Since(known.began))
	}
	select {
	case <-known.running:
	case <-slow:
	case <-ctx.Done():
		return nil, fmt.Errorf("the lookup of %s has not finished: %w", name, ctx.Err())
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.hosts[name]
	if h.addresses == nil {
		return nil, h.err
	}
	return h.addresses, nil
}

// refresh starts a lookup, unless one is running or the name is an IP address. It returns the
// host's current state without waiting for the lookup.
func (r *hostResolver) refresh(name string) host {
	if address, err := netip.ParseAddr(name); err == nil {
		return host{addresses: []netip.Addr{address}}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.hosts[name]
	if h == nil {
		h = &host{}
		r.hosts[name] = h
	}
	if h.running == nil {
		h.running, h.began = make(chan struct{}), time.Now()
		go r.run(name, h)
	}
	return *h
}

func (r *hostResolver) run(name string, h *host) {
	ctx, cancel := context.WithTimeout(r.ctx, lookupTimeout)
	defer cancel()
	addresses, err := r.lookUp(ctx, "ip", name)
	r.mu.Lock()
	defer r.mu.Unlock()
	if h.err = err; err == nil {
		h.addresses = addresses
	}
	close(h.running)
	h.running = nil
}

// latest returns the last good addresses of a name, without a lookup.
func (r *hostResolver) latest(name string) []netip.Addr {
	r.mu.Lock()
	defer r.mu.Unlock()
	if h := r.hosts[name]; h != nil {
		return h.addresses
	}
	return nil
}

// isUnresolved reports whether a lookup of the name was started, and no lookup has found an address
// yet.
func (r *hostResolver) isUnresolved(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.hosts[name]
	return h != nil && h.addresses == nil
}
