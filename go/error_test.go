package chancery

import (
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func refusalOfNode(t *testing.T, reason, cause string) *Error {
	t.Helper()
	info := &errdetails.ErrorInfo{Reason: reason, Metadata: map[string]string{"cause": cause}}
	s, err := status.New(codes.PermissionDenied, "no (TOKEN_REVOKED): it was revoked").WithDetails(info)
	if err != nil {
		t.Fatal(err)
	}
	return nodeError(s.Err())
}

func TestTheCauseDecidesWhetherARefusalIsAStop(t *testing.T) {
	for _, c := range []struct {
		reason, cause string
		want          bool
	}{
		{"SUBJECT_TOKEN_NOT_IN_FORCE", "AGENT_REVOKED", true},
		{"SUBJECT_TOKEN_NOT_IN_FORCE", "EXPIRED", false},
		{"PERSON_NOT_GRANTED", "GRANT_SET_SUSPENDED", true},
		{"PERSON_NOT_GRANTED", "", false},
		{"AGENT_SUSPENDED", "", true},
	} {
		if got := IsStopped(refusalOfNode(t, c.reason, c.cause)); got != c.want {
			t.Errorf("%s with the cause %q: got %v", c.reason, c.cause, got)
		}
	}
}

func TestAnUnknownMethodSaysToUpgradeTheNodes(t *testing.T) {
	if got := refusalOfNode(t, "METHOD_NOT_IN_TABLE", "").Remedy; got != upgradeFirst {
		t.Errorf("got the remedy %q", got)
	}
}
