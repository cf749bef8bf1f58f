package chancery

import (
	"hash/maphash"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"chancery/internal/testcluster"
)

func TestAnnouncementsReplacePolls(t *testing.T) {
	n := &node{reachable: true, version: proto.Uint64(7)}
	m := &membership{current: n, refresh: make(chan struct{}, 1)}
	for _, step := range []struct {
		name               string
		version            *uint64
		confirmed, changed bool
	}{
		{"no announcement yet", nil, false, false},
		{"the listed version", proto.Uint64(7), true, false},
		{"a response without a version", nil, true, false},
		{"another version", proto.Uint64(6), false, true},
	} {
		m.announced(n, step.version)
		if confirmed, changed := m.isConfirmed(n), len(m.refresh) > 0; confirmed != step.confirmed || changed != step.changed {
			t.Errorf("%s: confirmed %t, changed %t", step.name, confirmed, changed)
		}
	}
	if n.confirmed = time.Now().Add(-confirmedFor); m.isConfirmed(n) {
		t.Error("a silent stream still replaces polls")
	}
}

// ranked returns a membership whose nodes, by rank, were reached `age` ago with these round-trip times.
func ranked(age time.Duration, milliseconds ...time.Duration) *membership {
	m := &membership{rank: maphash.MakeSeed()}
	for i := range milliseconds {
		m.nodes = append(m.nodes, &node{address: string(rune('a' + i)), usable: true, ready: true, contacted: time.Now().Add(-age)})
	}
	slices.SortFunc(m.nodes, m.compareRanks)
	for i, n := range m.nodes {
		n.roundTrip = milliseconds[i] * time.Millisecond
	}
	return m
}

func TestExpiredProbesAreRepeatedOneAtATime(t *testing.T) {
	m := ranked(2*probeLifetime, 1, 1, 1, 1)
	if due := m.takeDue(m.nodes[0], true); !slices.Equal(due, m.nodes[1:2]) {
		t.Errorf("due: %v", due)
	}
	if due := m.takeDue(m.nodes[0], false); !slices.Equal(due, m.nodes[1:]) {
		t.Errorf("due after a failure: %v", due)
	}
}

func TestDistantMemberIsProbedAgainOnlyIfPreferred(t *testing.T) {
	m := ranked(probeLifetime/2, 80, 1, 80)
	for range distantRetries {
		if due := m.takeDue(m.nodes[1], true); !slices.Equal(due, m.nodes[:1]) {
			t.Fatalf("due: %v", due)
		}
	}
	if due := m.takeDue(m.nodes[1], true); len(due) > 0 {
		t.Errorf("due after the last retry: %v", due)
	}
}

func TestAClientOfALargeClusterStopsProbingOnceThreeMembersAreNearby(t *testing.T) {
	m := ranked(0, make([]time.Duration, 25)...)
	m.profile = &profile{}
	for _, n := range m.nodes {
		n.contacted, n.ready = time.Time{}, false
		m.list.Members = append(m.list.Members, member{Address: n.address})
	}
	probed := 0
	for _, wave := range [][]time.Duration{{80, 80, 80}, {80, 1, 1, 80, 80, 80}, {1}, {}} {
		if untried := m.untried(); !slices.Equal(untried, m.nodes[probed:probed+len(wave)]) {
			t.Fatalf("after %d probes, %d more are due", probed, len(untried))
		}
		for _, milliseconds := range wave {
			n := m.nodes[probed]
			n.contacted, n.ready, n.roundTrip = time.Now(), true, milliseconds*time.Millisecond
			probed++
		}
	}
}

func TestVerifiersSpreadBeyondTheFirstSeed(t *testing.T) {
	t.Parallel()
	// By default, clients avoid a new node for a minute.
	profile := testcluster.Start(t, 3, "--jwks-max-age", "1s").Service()
	eventually(t, "a verifier that hears from another node", func() bool {
		verifier := newVerifier(t, profile)
		defer verifier.client.Close()
		defer verifier.Close()
		m, followed := verifier.client.members, -1
		eventually(t, "an announcement", func() bool {
			m.mu.Lock()
			defer m.mu.Unlock()
			followed = slices.IndexFunc(m.nodes, func(n *node) bool { return !n.confirmed.IsZero() })
			return followed >= 0
		})
		return followed > 0
	})
}

func TestVerifierHearsAnnouncements(t *testing.T) {
	t.Parallel()
	verifier := newVerifier(t, testcluster.Start(t, 1).Service())
	m := verifier.client.members
	eventually(t, "the revocation stream to confirm the members", func() bool {
		current, _ := m.pick()
		return m.isConfirmed(current)
	})
}
