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

// view is a verifier's copy of the revocation state. It is not safe for concurrent use.
type view struct {
	position
	keys       map[uint32]*signingKey
	nextKey    uint64 // A missing key with a lower number has expired. Any other is unknown.
	revoked    map[uint32]map[tokenID]struct{}
	dated      []revokedIDs // The IDs in revoked, oldest first.
	undated    []tokenID    // Those whose revision is not known yet.
	watermarks map[subject]uint64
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
	return &view{
		position:   position{cluster: cluster},
		keys:       map[uint32]*signingKey{},
		revoked:    map[uint32]map[tokenID]struct{}{},
		watermarks: map[subject]uint64{},
	}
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
				v.keys[number] = key
				v.nextKey = max(v.nextKey, uint64(number)+1)
			}
		case *pb.ViewChange_IssuerRetired:
			if key := v.keys[c.IssuerRetired.GetNumber()]; key != nil && key.retiredAt == math.MaxUint64 {
				key.retiredAt = c.IssuerRetired.GetRetiredAt()
			}
		case *pb.ViewChange_IssuerRevoked:
			if key := v.keys[c.IssuerRevoked]; key != nil {
				key.isRevoked = true
				delete(v.revoked, c.IssuerRevoked)
			}
		case *pb.ViewChange_IssuerExpired:
			delete(v.keys, c.IssuerExpired)
			delete(v.revoked, c.IssuerExpired)
			v.nextKey = max(v.nextKey, uint64(c.IssuerExpired)+1)
		case *pb.ViewChange_Watermark:
			s, ok := subjectOf(c.Watermark.GetSubject())
			if !ok {
				return errUnreadable
			}
			if revision := c.Watermark.GetRevision(); revision > max(v.floor, v.watermarks[s]) {
				v.watermarks[s] = revision
			}
		case *pb.ViewChange_TokenRevoked:
			if len(c.TokenRevoked) != len(tokenID{}) {
				return errUnreadable
			}
			v.revoke(tokenID(c.TokenRevoked))
		case *pb.ViewChange_Floor:
			v.floor = max(v.floor, c.Floor)
			maps.DeleteFunc(v.watermarks, func(_ subject, revision uint64) bool { return revision <= v.floor })
			v.dropRevoked()
		case *pb.ViewChange_Time:
			v.clock = max(v.clock, c.Time)
		default:
			return errUnreadable
		}
	}
	return nil
}

func (v *view) revoke(id tokenID) {
	number := id.keyNumber()
	if key := v.keys[number]; key == nil || key.isRevoked {
		return
	}
	if v.revoked[number] == nil {
		v.revoked[number] = map[tokenID]struct{}{}
	}
	v.revoked[number][id] = struct{}{}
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
			delete(v.revoked[id.keyNumber()], id)
		}
		v.dated[0] = revokedIDs{}
		v.dated = v.dated[1:]
	}
}

func (v *view) isRevoked(id tokenID) bool {
	_, isRevoked := v.revoked[id.keyNumber()][id]
	return isRevoked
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
