package chancery

import (
	"crypto/sha256"
	"encoding/hex"
	"testing"
	"time"

	pb "chancery/v1"
)

func throttlePolicy(revision uint64, agent string, calls uint64) *pb.WatchCallPolicyResponse {
	return &pb.WatchCallPolicyResponse{
		ConsistencyToken: position{firstCluster, revision}.String(),
		Throttles:        []*pb.CallThrottle{{Agent: agent, Calls: calls, UntilMs: (testNow + 3600) * 1000}},
	}
}

func TestThrottles(t *testing.T) {
	hash := sha256.Sum256([]byte(billingID))
	for name, claims := range map[string]*Claims{
		"subject":  {agents: []string{billingID}},
		"actor":    {agents: []string{"spiffe://example.org/planner", billingID}},
		"template": {agents: []string{billingID + "/1"}, sets: []string{"template@" + hex.EncodeToString(hash[:])[:32]}},
	} {
		var policy callPolicy
		accepted := func(second int64) (n int) {
			clock := func() (time.Time, time.Duration) {
				return time.Unix(testNow+second, 0), time.Duration(second) * time.Second
			}
			for ; n < 100 && policy.take(claims, clock) == 0; n++ {
			}
			return n
		}
		policy.replace(throttlePolicy(5, billingID, 300), audience)
		burst, later := accepted(1), accepted(4)
		policy.replace(throttlePolicy(6, billingID, 300), audience)
		unchanged := accepted(4)
		policy.replace(&pb.WatchCallPolicyResponse{ConsistencyToken: position{firstCluster, 4}.String()}, audience)
		if got := [...]int{burst, later, unchanged, accepted(4), accepted(3600)}; got != [...]int{10, 3, 0, 0, 100} {
			t.Errorf("%s: accepted %v in a burst, 3 s later, after a repeated policy, after an older one, and after the end", name, got)
		}
	}
}
