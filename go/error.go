package chancery

import (
	"errors"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ErrClosed is returned by a [Client] that has been closed.
var ErrClosed = errors.New("chancery: the client is closed")

// Error is a refusal by a node or by a [Verifier].
type Error struct {
	// Code is the gRPC status code.
	Code codes.Code
	// Reason is a stable reason code, such as AGENT_SUSPENDED. It is empty if no node answered.
	Reason string
	// Cause is a second reason code, such as TOKEN_REVOKED, if Reason has several possible causes.
	Cause string
	// Message says what happened.
	Message string
	// Remedy says what to do. It may be empty.
	Remedy string
	// RetryAfter is how long to wait before a retry, or zero.
	RetryAfter time.Duration
}

func (e *Error) Error() string {
	text := "chancery: "
	if e.Reason != "" {
		text += e.Reason + ": "
	}
	text += e.Message
	if e.Remedy != "" {
		text += "; " + e.Remedy
	}
	return text
}

// GRPCStatus lets [status.Code] read the error's code.
func (e *Error) GRPCStatus() *status.Status { return status.New(e.Code, e.Error()) }

// Reason returns the reason code of err, or "" if it has none.
func Reason(err error) string {
	if refusal, ok := errors.AsType[*Error](err); ok {
		return refusal.Reason
	}
	return ""
}

// reasonClass is what a reason code tells a client to do.
type reasonClass int

const (
	classSuspended reasonClass = iota + 1
	classRemoved
	classRateLimited
	classBusy
	classOutcomeUnknown
)

// IsStopped reports whether err says that the agent, or something that it acts for, is suspended,
// removed or revoked. The program should then abandon that work.
func IsStopped(err error) bool {
	var e *Error
	if !errors.As(err, &e) {
		return false
	}
	switch e.Reason {
	case reasonSubjectTokenNotInForce:
		return strings.HasSuffix(e.Cause, "_REVOKED")
	case reasonPersonNotGranted:
		return e.Cause == reasonGrantSetSuspended
	}
	class := reasonClasses[e.Reason]
	return class == classSuspended || class == classRemoved
}

// upgradeFirst is the remedy for a node that is too old.
const upgradeFirst = "upgrade the nodes first: see docs/operations/upgrade.md"

// nodeError converts the error of a gRPC call to a node.
func nodeError(err error) *Error {
	if refusal, ok := errors.AsType[*Error](err); ok {
		return refusal
	}
	s := status.Convert(err)
	e := &Error{Code: s.Code(), Message: s.Message()}
	for _, detail := range s.Details() {
		switch detail := detail.(type) {
		case *errdetails.ErrorInfo:
			e.Reason, e.Cause = detail.GetReason(), detail.GetMetadata()["cause"]
		case *errdetails.LocalizedMessage:
			e.Remedy = detail.GetMessage()
		case *errdetails.RetryInfo:
			e.RetryAfter = detail.GetRetryDelay().AsDuration()
		}
	}
	if e.Reason == reasonMethodNotInTable {
		e.Message, e.Remedy = "the node is too old for this program: "+e.Message, upgradeFirst
	}
	return e
}

// isRateLimit reports whether the call may be repeated after e.RetryAfter.
func (e *Error) isRateLimit() bool { return reasonClasses[e.Reason] == classRateLimited }

// isFinal reports whether every node would give the same answer.
func (e *Error) isFinal() bool {
	if e.Reason == "" {
		return e.Code == codes.Unimplemented || e.Code == codes.InvalidArgument
	}
	return e.Code != codes.Unavailable && e.Code != codes.DeadlineExceeded &&
		reasonClasses[e.Reason] != classBusy && !e.isRateLimit()
}
