package chancery

import (
	"encoding/binary"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	pb "chancery/v1"
)

// numberedID returns one of many token IDs of key 1, none of which is testID(1, 0).
func numberedID(number uint32) tokenID {
	id := testID(1, 0)
	binary.BigEndian.PutUint32(id[len(id)-4:], number+1)
	return id
}

func TestAPublishedViewNeverChanges(t *testing.T) {
	key := newTestKey(1)
	v := newTestValidator(key.opened(5), tokenRevoked(numberedID(0)))
	v.view.reach(20)
	v.publish()
	before := v.current.Load()
	v.view.apply([]*pb.ViewChange{
		tokenRevoked(numberedID(1)),
		{Change: &pb.ViewChange_Floor{Floor: 20}},
		{Change: &pb.ViewChange_IssuerRevoked{IssuerRevoked: 1}},
	})
	if !before.isRevoked(numberedID(0)) || before.isRevoked(numberedID(1)) || before.keys[1].isRevoked {
		t.Fatal("a check could see a part of a delta")
	}
}

func TestARevocationCopiesLittleOfTheView(t *testing.T) {
	v := newTestValidator(newTestKey(1).opened(5))
	const size, added = 100_000, 100
	for i := range uint32(size) {
		v.view.revoke(numberedID(i))
	}
	v.view.reach(21)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range uint32(added) {
		v.publish()
		v.view.revoke(numberedID(size + i))
	}
	runtime.ReadMemStats(&after)
	each := (after.TotalAlloc - before.TotalAlloc) / added
	if t.Logf("a revocation allocates %d bytes", each); each > size*uint64(len(tokenID{}))/20 {
		t.Fail()
	}
}

// The horizon replaces the revoked ID, so a check that mixed two views would accept the token.
func TestNoConcurrentCheckAcceptsARevokedToken(t *testing.T) {
	key := newTestKey(1)
	token := key.token("")
	for range 50 {
		f := resumedFeed(key)
		var isConfirmed atomic.Bool
		var checks sync.WaitGroup
		for range 4 {
			checks.Go(func() {
				for left := 100; left > 0; runtime.Gosched() {
					wasConfirmed := isConfirmed.Load()
					if _, outcome := f.validate(token, possession{}); wasConfirmed && outcome == valid {
						t.Error("a revoked token was accepted")
						return
					} else if wasConfirmed {
						left--
					}
				}
			})
		}
		f.receive(terms(firstCluster, 5000))
		f.receive(delta(20, 21, tokenRevoked(testID(1, 0))))
		isConfirmed.Store(true)
		runtime.Gosched()
		f.receive(delta(21, 22, &pb.ViewChange{Change: &pb.ViewChange_Floor{Floor: 21}}))
		checks.Wait()
	}
}
