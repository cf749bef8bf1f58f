package chancery

import (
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

func TestVerifierHearsAnnouncements(t *testing.T) {
	t.Parallel()
	verifier := newVerifier(t, testcluster.Start(t, 1).Service())
	m := verifier.client.members
	eventually(t, "the revocation stream to confirm the members", func() bool {
		current, _ := m.pick()
		return m.isConfirmed(current)
	})
}
