package chancery

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestConcurrentCallsAreCountedExactlyOnce(t *testing.T) {
	const callers, calls = 8, 2000
	var counts callCounts
	var running sync.WaitGroup
	var finished atomic.Int32
	claims := &Claims{}
	for i := range callers {
		running.Go(func() {
			defer finished.Add(1)
			for n := range calls {
				a := &admission{claims: claims, isSeparate: i%2 == 0, began: time.Now()}
				counts.begin(a)
				runtime.Gosched()
				if n%10 > 0 { // The others are still running at the last report.
					counts.end(a)
				}
			}
		})
	}
	total := 0
	for isLast := false; !isLast; runtime.Gosched() {
		isLast = finished.Load() == callers
		for _, n := range counts.take(0).counts {
			total += int(n.count)
		}
	}
	if running.Wait(); total != callers*calls {
		t.Fatalf("counted %d of %d calls", total, callers*calls)
	}
}

func TestACallDoesNotWaitForAClaimedShard(t *testing.T) {
	var counts callCounts
	shared, separate := call{claims: &Claims{}}, call{claims: &Claims{}, isSeparate: true}
	var claimed []*callShard
	for range 3 {
		counts.record(separate)
		counts.record(shared)
		claimed = append(claimed, counts.claim())
	}
	for _, s := range claimed {
		counts.release(s)
	}
	if got := counts.take(0).counts; len(got) != 4 || got[shared].count != 3 {
		t.Fatalf("got %d records, want one for the three equal calls and three separate ones", len(got))
	}
}

func TestFinishedCallsAreForgottenWithoutAReport(t *testing.T) {
	var counts callCounts
	for range 1000 {
		a := &admission{}
		counts.begin(a)
		counts.end(a)
	}
	if held := len(counts.claim().running); held > 10 {
		t.Fatalf("a shard holds %d finished calls", held)
	}
}
