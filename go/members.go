package chancery

import (
	"cmp"
	"context"
	"hash/maphash"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	pb "chancery/v1"
)

const (
	pollInterval  = 10 * time.Second
	pollTimeout   = 3 * time.Second
	choiceTimeout = 300 * time.Millisecond // How long a verifier waits for the first choice of a node.
	confirmedFor  = 5 * time.Second        // How long a stream's confirmation replaces a poll.
	probeDelay    = 2 * time.Second        // Spares short-lived programs the handshakes of probes.
	probeLifetime = 10 * time.Minute       // How long a successful probe is valid.
	failurePause  = 30 * time.Second       // How long a client does not move back to a failed node.
	latencyWindow = 15 * time.Millisecond  // Members this close to the nearest one are equally good.
	nearbyMembers = 3                      // The member that a client calls, and two for failover.
)

// distantRetries are the pauses after which a member that seems distant is probed again, if the
// client would prefer it otherwise. It may only have been busy with the probes of other clients.
var distantRetries = [...]time.Duration{5 * time.Second, 30 * time.Second, 2 * time.Minute}

// node is a seed or a member. membership.mu guards the fields after conn.
type node struct {
	address string
	conn    *channel

	usable    bool      // Calls may fail over to it: it is a seed, or was reached once.
	reachable bool      // It was serving at the last contact.
	ready     bool      // It was ready for new clients at the last contact.
	contacted time.Time // Zero before the first poll or probe.
	failed    time.Time // When a call or a probe last failed there.
	roundTrip time.Duration
	repeats   int       // How often a successful probe was repeated.
	version   *uint64   // The version of the members at the last contact. Nil if the node listed none.
	confirmed time.Time // When a stream last announced that version.
}

func (n *node) host() string {
	name, _, _ := net.SplitHostPort(n.address)
	return name
}

// membership tracks the cluster's nodes, and chooses the one to call (decision 0059).
type membership struct {
	profile *profile
	dial    func(address string) (*channel, error)
	refresh chan struct{} // Requests a poll after a failure.
	chosen  chan struct{} // Closed after the first choice of a node.
	rank    maphash.Seed  // Orders the members differently for each client.

	mu      sync.Mutex
	list    memberList
	unsaved bool
	nodes   []*node
	current *node // Never nil.
}

func newMembership(p *profile, dial func(string) (*channel, error)) (*membership, error) {
	m := &membership{profile: p, dial: dial, refresh: make(chan struct{}, 1), chosen: make(chan struct{}), rank: maphash.MakeSeed()}
	for _, seed := range p.seeds {
		conn, err := dial(seed)
		if err != nil {
			m.close()
			return nil, err
		}
		m.nodes = append(m.nodes, &node{address: seed, conn: conn, usable: true})
	}
	m.current = m.nodes[0]
	m.setList(p.loadMembers())
	return m, nil
}

func (m *membership) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.nodes {
		n.conn.Close()
	}
}

// pick returns the node to call, and the number of nodes that calls may use.
func (m *membership) pick() (n *node, usable int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.nodes {
		if n.usable {
			usable++
		}
	}
	return m.current, max(usable, 1)
}

func (m *membership) hosts() (names []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.nodes {
		names = append(names, n.host())
	}
	return names
}

// awaitChoice waits briefly until a node has been chosen. A subscription stays at its node, so
// without this wait all verifiers would use the first seed.
func (m *membership) awaitChoice(ctx context.Context) {
	notify(m.refresh)
	select {
	case <-m.chosen:
	case <-ctx.Done():
	case <-time.After(choiceTimeout):
	}
}

// avoid moves on from a node that failed an attempt, which started at began. If calls can use no
// other address, it reconnects: the address may be a load balancer's, where only a new connection
// can reach another node.
func (m *membership) avoid(n *node, began time.Time) {
	n.conn.mints.pause()
	m.mu.Lock()
	n.failed = time.Now()
	if m.current == n {
		m.failOver()
	}
	isOnly := m.current == n
	m.mu.Unlock()
	if isOnly {
		n.conn.reconnect(began)
	}
	notify(m.refresh)
}

// failOver moves to the usable node whose last failure is the oldest.
func (m *membership) failOver() {
	m.current = m.nodes[0]
	for _, n := range m.nodes {
		if n.usable && (!m.current.usable || n.failed.Before(m.current.failed)) {
			m.current = n
		}
	}
}

// setList adds the new members, and drops the nodes that have left. A removed seed is only set
// aside, because a restored cluster may reuse its address.
func (m *membership) setList(list memberList) {
	m.list = list
	isSeedRemoved := false
	m.nodes = slices.DeleteFunc(m.nodes, func(n *node) bool {
		if slices.Contains(m.profile.seeds, n.address) {
			n.usable = !slices.Contains(list.Removed, n.address)
			isSeedRemoved = isSeedRemoved || !n.usable
			return false
		}
		_, isMember := m.member(n)
		if !isMember {
			n.usable = false
			n.conn.Close()
		}
		return !isMember
	})
	for _, member := range list.Members {
		if slices.ContainsFunc(m.nodes, func(n *node) bool { return n.address == member.Address }) {
			continue
		}
		if conn, err := m.dial(member.Address); err == nil {
			m.nodes = append(m.nodes, &node{address: member.Address, conn: conn, usable: isSeedRemoved})
		}
	}
	if !m.current.usable {
		m.failOver()
	}
}

func (m *membership) member(n *node) (member, bool) {
	for _, member := range m.list.Members {
		if member.Address == n.address {
			return member, true
		}
	}
	return member{}, false
}

// announced takes in the version of the members that a stream from n carries, if any.
func (m *membership) announced(n *node, version *uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case version == nil || n.version == nil:
	case *version == *n.version:
		n.confirmed = time.Now()
	case n == m.current:
		n.confirmed = time.Time{}
		notify(m.refresh)
	}
}

// isConfirmed reports whether a stream from n has done the work of a poll.
func (m *membership) isConfirmed(n *node) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !n.reachable || time.Since(n.confirmed) >= confirmedFor {
		return false
	}
	n.contacted = n.confirmed
	return true
}

// follow tracks the membership until ctx ends.
func (m *membership) follow(ctx context.Context) {
	current, _ := m.pick()
	if !m.ask(ctx, current) {
		notify(m.refresh)
	}
	m.save()
	markChosen := sync.OnceFunc(func() { close(m.chosen) })
	for wait, failures := probeDelay, 0; ; wait = jitter(pollInterval) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
			failures = 0
			m.update(ctx, true)
			markChosen()
		case <-m.refresh:
			m.update(ctx, false)
			markChosen()
			// While calls keep failing, polls must not add to the cluster's load.
			sleep(ctx, backoff(500*time.Millisecond, 4*time.Second, failures))
			failures++
		}
	}
}

func (m *membership) update(ctx context.Context, isRegular bool) {
	current, _ := m.pick()
	isServing := isRegular && m.isConfirmed(current) || m.ask(ctx, current)

	due := m.takeDue(current, isServing)
	// Probe in waves. A member that turns out to be distant or unreachable makes room on the
	// shortlist for an untried one, which the next wave probes.
	for wave := due; len(wave) > 0; wave = m.untried() {
		var probes sync.WaitGroup
		for _, n := range wave {
			probes.Go(func() {
				if m.ask(ctx, n) {
					m.ask(ctx, n) // Measures the round trip without the handshake.
				}
			})
		}
		probes.Wait()
	}

	// `node remove` waits until a node's clients report that they have reached another member.
	if len(due) > 0 && isServing {
		m.ask(ctx, current)
	}
	if chosen := m.choose(); chosen != current {
		m.ask(ctx, chosen)
	}
	m.save()
}

// shortlist returns the nodes to probe. The list is limited, so that a larger cluster does not cost
// the client more TLS handshakes.
//
// Members are added in this client's random order until there are three candidates. A candidate can
// mint, and is either nearby (within latencyWindow) or not yet probed. While no member is nearby,
// each distant or unready one adds another candidate. Known addresses that are not members are
// always included.
func (m *membership) shortlist() (nodes []*node) {
	nearby, untried, missed := 0, 0, 0
	for _, n := range slices.SortedFunc(slices.Values(m.nodes), m.compareRanks) {
		wanted := nearbyMembers
		if nearby == 0 {
			wanted += missed
		}
		switch member, isMember := m.member(n); {
		case !isMember:
		case nearby+untried >= wanted:
			// The shortlist is full, but still include a non-voter whose address is in the profile,
			// because the user may have listed it on purpose.
			if member.Voter || !slices.Contains(m.profile.seeds, n.address) {
				continue
			}
		case member.CheckOnly:
		case n.contacted.IsZero():
			untried++
		case n.ready && n.roundTrip <= latencyWindow:
			nearby++
		default:
			missed++
		}
		nodes = append(nodes, n)
	}
	return nodes
}

// untried returns the members of the shortlist that were never probed.
func (m *membership) untried() []*node {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(m.shortlist(), func(n *node) bool {
		_, isMember := m.member(n)
		return !isMember || !n.contacted.IsZero()
	})
}

// takeDue returns the nodes of the shortlist to probe now. If the current node is not serving, all
// the others are due. Otherwise the nodes that were not ready are due, plus at most one node whose
// probe result is outdated.
//
// Outdated results are renewed one at a time, because each probe costs a TLS handshake, and clients
// that started together would otherwise repeat all their probes at once.
func (m *membership) takeDue(current *node, isServing bool) (due []*node) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var expired []*node
	for _, n := range m.shortlist() {
		lifetime := probeLifetime
		if n.repeats < len(distantRetries) && n.roundTrip > max(current.roundTrip, latencyWindow) && m.compareRanks(n, current) < 0 {
			lifetime = distantRetries[n.repeats]
		}
		switch _, isMember := m.member(n); {
		case n == current, isServing && !isMember && !n.usable:
		case !isServing, !n.ready:
			due = append(due, n)
		case time.Since(n.contacted) > lifetime:
			expired = append(expired, n)
		}
	}
	if len(expired) > 0 {
		first := slices.MinFunc(expired, m.compareRanks)
		first.repeats++
		due = append(due, first)
	}
	return due
}

func (m *membership) compareRanks(a, b *node) int {
	return cmp.Compare(maphash.String(m.rank, a.address), maphash.String(m.rank, b.address))
}

// ask polls one node, and reports whether it serves this cluster.
func (m *membership) ask(ctx context.Context, n *node) bool {
	report := &pb.ListMembersRequest{}
	m.mu.Lock()
	for _, n := range m.nodes {
		if n.reachable {
			report.Reachable = append(report.Reachable, n.address)
		} else if !n.contacted.IsZero() {
			report.Unreachable = append(report.Unreachable, n.address)
		}
	}
	m.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	began := time.Now()
	response, err := pb.NewMembershipServiceClient(n.conn).ListMembers(ctx, report)
	took := time.Since(began)

	m.mu.Lock()
	defer m.mu.Unlock()
	n.version, n.confirmed = nil, time.Time{}
	if err != nil {
		n.reachable = false
	} else {
		n.reachable = m.learn(n, response) && response.GetServing()
		if response.GetReady() { // A node that is not ready yet is polled until it is.
			n.version = response.Version
		}
		if n.roundTrip == 0 || took < n.roundTrip {
			n.roundTrip = took
		}
	}
	if !n.reachable {
		n.failed = time.Now()
	}
	n.contacted, n.ready = time.Now(), n.reachable && response.GetReady()
	n.usable = n.usable || n.reachable && slices.Contains(m.nodes, n)
	return n.reachable
}

// learn stores a newer list, and reports whether it accepts the list's cluster ID. It adopts
// another ID, as after a restore, only if no node of the known cluster has answered lately.
func (m *membership) learn(from *node, response *pb.ListMembersResponse) bool {
	at, ok := parsePosition(response.GetConsistencyToken())
	if !ok || m.profile.pin != nil && *m.profile.pin != at.cluster {
		return false
	}
	if at.cluster == m.list.Cluster && at.revision < m.list.Revision {
		return true
	}
	if at.cluster != m.list.Cluster && len(m.list.Members) > 0 {
		isConfirmed := func(n *node) bool { return n != from && n.reachable && time.Since(n.contacted) < pollInterval }
		if !response.GetServing() || slices.ContainsFunc(m.nodes, isConfirmed) {
			return false
		}
	}
	list := memberList{Seeds: m.profile.seeds, Cluster: at.cluster, Revision: at.revision, Removed: response.GetRemoved()}
	for _, it := range response.GetMembers() {
		list.Members = append(list.Members, member{it.GetAddress(), it.GetVoter(), it.GetCheckOnly()})
	}
	if len(list.Members) > 0 { // A key that is not registered gets no members.
		m.unsaved = m.unsaved || list.Cluster != m.list.Cluster ||
			!slices.Equal(list.Members, m.list.Members) || !slices.Equal(list.Removed, m.list.Removed)
		m.setList(list)
	}
	return true
}

// choose moves to the best node, and returns it. A leading seed that is not a voter was chosen on
// purpose: it is a load balancer, a tunnel or a read replica. Otherwise clients spread over the
// nearest members by rendezvous hashing, so that a change of the membership moves few of them.
func (m *membership) choose() *node {
	m.mu.Lock()
	defer m.mu.Unlock()
	isHealthy := func(n *node) bool { return n.usable && n.ready && time.Since(n.failed) > failurePause }
	for _, seed := range m.nodes[:len(m.profile.seeds)] {
		if slices.Contains(m.list.Removed, seed.address) {
			continue
		}
		if member, _ := m.member(seed); member.Voter {
			break
		}
		if isHealthy(seed) {
			m.current = seed
			return seed
		}
	}
	near := slices.DeleteFunc(slices.Clone(m.nodes), func(n *node) bool {
		member, isMember := m.member(n)
		return !isMember || member.CheckOnly || !isHealthy(n)
	})
	if len(near) > 0 {
		nearest := slices.MinFunc(near, func(a, b *node) int { return cmp.Compare(a.roundTrip, b.roundTrip) })
		near = slices.DeleteFunc(near, func(n *node) bool { return n.roundTrip > nearest.roundTrip+latencyWindow })
		m.current = slices.MinFunc(near, m.compareRanks)
	}
	return m.current
}

func (m *membership) save() {
	m.mu.Lock()
	list, unsaved := m.list, m.unsaved
	m.unsaved = false
	m.mu.Unlock()
	if !unsaved {
		return
	}
	if err := m.profile.saveMembers(list); err != nil {
		slog.Debug("chancery: cannot save the members, so a restart will need a seed", "error", err)
	}
}
