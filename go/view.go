package chancery

import (
	"errors"
	"maps"
	"math"
	"time"

	pb "chancery/v1"
)

// errUnreadable ends a stream, because a change that was skipped might be a revocation.
var errUnreadable = errors.New("the node sent a change that this package cannot read; upgrade the package")

// subject is what a watermark covers. Its kind is the reason code for the tokens that it revokes.
type subject struct{ kind, name string }

// view is a verifier's copy of the revocation state. Only the follower changes it, and checks read
// the copies that freeze returns.
type view struct {
	position
	keys       map[uint32]*signingKey // Replaced as a whole by setKey.
	nextKey    uint64                 // A missing key with a lower number has expired. Any other is unknown.
	revoked    table[tokenID, struct{}]
	dated      []revokedIDs // The IDs in revoked, oldest first.
	undated    []tokenID    // Those whose revision is not known yet.
	watermarks table[subject, uint64]
	floor      uint64 // The garbage-collection horizon.
	clock      uint64 // The cluster wall clock.

	// The view had every committed change at the uptime asOf, and may be used for maxAge from then.
	asOf, maxAge time.Duration
}

// revokedIDs are IDs that were revoked at a revision or earlier.
type revokedIDs struct {
	by  uint64
	ids []tokenID
}

func newView(cluster clusterID) *view {
	return &view{position: position{cluster: cluster}, keys: map[uint32]*signingKey{}}
}

// freeze returns an immutable copy, which shares the keys and the tables' entries with v.
func (v *view) freeze() view {
	frozen := *v
	frozen.dated, frozen.undated = nil, nil
	v.revoked.freeze()
	v.watermarks.freeze()
	return frozen
}

func (v *view) isFresh(now time.Duration) bool { return now >= v.asOf && now-v.asOf < v.maxAge }

func (v *view) apply(changes []*pb.ViewChange) error {
	for _, change := range changes {
		switch c := change.GetChange().(type) {
		case *pb.ViewChange_IssuerOpened:
			key, ok := newSigningKey(c.IssuerOpened)
			if !ok {
				return errUnreadable
			}
			if number := c.IssuerOpened.GetNumber(); v.keys[number] == nil {
				v.setKey(number, key)
				v.nextKey = max(v.nextKey, uint64(number)+1)
			}
		case *pb.ViewChange_IssuerRetired:
			if key := v.keys[c.IssuerRetired.GetNumber()]; key != nil && key.retiredAt == math.MaxUint64 {
				retired := *key
				retired.retiredAt = c.IssuerRetired.GetRetiredAt()
				v.setKey(c.IssuerRetired.GetNumber(), &retired)
			}
		case *pb.ViewChange_IssuerRevoked:
			if key := v.keys[c.IssuerRevoked]; key != nil {
				revoked := *key
				revoked.isRevoked = true
				v.setKey(c.IssuerRevoked, &revoked)
			}
		case *pb.ViewChange_IssuerExpired:
			v.setKey(c.IssuerExpired, nil)
			v.nextKey = max(v.nextKey, uint64(c.IssuerExpired)+1)
		case *pb.ViewChange_Watermark:
			s, ok := subjectOf(c.Watermark.GetSubject())
			if !ok {
				return errUnreadable
			}
			if revision := c.Watermark.GetRevision(); revision > max(v.floor, v.watermark(s)) {
				v.watermarks.set(s, revision)
			}
		case *pb.ViewChange_TokenRevoked:
			if len(c.TokenRevoked) != len(tokenID{}) {
				return errUnreadable
			}
			v.revoke(tokenID(c.TokenRevoked))
		case *pb.ViewChange_Floor:
			v.floor = max(v.floor, c.Floor)
			v.watermarks.deleteFunc(func(_ subject, revision uint64) bool { return revision <= v.floor })
			v.dropRevoked()
		case *pb.ViewChange_Time:
			v.clock = max(v.clock, c.Time)
		default:
			return errUnreadable
		}
	}
	return nil
}

// setKey replaces a key, or removes it if key is nil. The revoked IDs of a removed or revoked key
// are no longer needed.
func (v *view) setKey(number uint32, key *signingKey) {
	v.keys = maps.Clone(v.keys)
	if v.keys[number] = key; key == nil {
		delete(v.keys, number)
	}
	if key == nil || key.isRevoked {
		v.revoked.deleteFunc(func(id tokenID, _ struct{}) bool { return id.keyNumber() == number })
	}
}

func (v *view) revoke(id tokenID) {
	if key := v.keys[id.keyNumber()]; key == nil || key.isRevoked {
		return
	}
	v.revoked.set(id, struct{}{})
	v.undated = append(v.undated, id)
}

// reach moves the view to a revision, once it has applied every change up to it.
func (v *view) reach(revision uint64) {
	v.revision = revision
	if len(v.undated) > 0 {
		v.dated = append(v.dated, revokedIDs{revision, v.undated})
		v.undated = nil
	}
}

// dropRevoked drops the IDs whose tokens the garbage-collection horizon refuses.
func (v *view) dropRevoked() {
	for len(v.dated) > 0 && v.dated[0].by <= v.floor {
		for _, id := range v.dated[0].ids {
			v.revoked.delete(id)
		}
		v.dated[0] = revokedIDs{}
		v.dated = v.dated[1:]
	}
}

func (v *view) isRevoked(id tokenID) bool {
	_, isRevoked := v.revoked.get(id)
	return isRevoked
}

func (v *view) watermark(s subject) uint64 {
	revision, _ := v.watermarks.get(s)
	return revision
}

func subjectOf(s *pb.Subject) (subject, bool) {
	switch s := s.GetSubject().(type) {
	case *pb.Subject_Agent:
		return subject{reasonAgentRevoked, s.Agent}, true
	case *pb.Subject_Owner:
		return subject{reasonOwnerRevoked, s.Owner}, true
	case *pb.Subject_GrantSet:
		return subject{reasonGrantSetRevoked, s.GrantSet}, true
	case *pb.Subject_Everything:
		return subject{kind: reasonEverythingRevoked}, s.Everything
	}
	return subject{}, false
}
