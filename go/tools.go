package chancery

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
)

// WithToolLimits makes the verifier accept tokens that have tool limits, which restrict the tools
// and arguments that a caller may use. The verifier does not enforce those limits, so every handler
// must call [Claims.CheckTool].
func WithToolLimits() VerifierOption { return func(v *Verifier) { v.checksTools = true } }

// ToolCall is a call that a service is about to make for its caller.
type ToolCall struct {
	Tool string
	// Arguments are decoded JSON. Use [json.Decoder.UseNumber], so that large numbers stay exact.
	Arguments map[string]any
	// Action and Location are compared with a tool limit's actions and locations (RFC 9396). Leave
	// them empty if the service does not use them.
	Action, Location string
}

// toolLimit is an entry of authorization_details (RFC 9396).
type toolLimit struct {
	Type, Tool         string
	Actions, Locations []string
	Arguments          map[string]argumentLimit
}

type argumentLimit struct {
	OneOf            []string `json:"one_of"`
	Patterns         []string
	Absent           bool
	Minimum, Maximum *uint64
}

// readToolLimits parses the authorization_details claim. It drops entries that it does not fully
// understand, so those entries allow nothing.
func readToolLimits(claim any) (limits []toolLimit) {
	entries, _ := claim.([]any)
	for _, entry := range entries {
		text, _ := json.Marshal(entry)
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		var limit toolLimit
		if decoder.Decode(&limit) == nil && limit.Type == "tool_call" {
			limits = append(limits, limit)
		}
	}
	return limits
}

// CheckTool returns an [*Error] if the token's tool limits forbid the call. Answer it with 403, or
// return it from a gRPC handler. The call log then shows the call as refused. See [WithToolLimits].
func (c *Claims) CheckTool(call ToolCall) error {
	if !c.hasLimits {
		return nil
	}
	why := fmt.Sprintf("the tool %.128q", call.Tool)
	for _, limit := range c.limits {
		prefix, isPattern := strings.CutSuffix(limit.Tool, "*")
		if !isScope(call.Tool) || !strings.HasPrefix(call.Tool, prefix) || isPattern == (call.Tool == prefix) {
			continue
		}
		if why = limit.excess(call); why == "" {
			return nil
		}
	}
	if a := c.admission; a != nil {
		a.log.refuse(a, loggedTool(call.Tool), reasonToolCallNotAllowed)
	}
	return &Error{Code: codes.PermissionDenied, Reason: reasonToolCallNotAllowed,
		Message: "the token does not allow " + why, Remedy: "stay within the token's tool limits"}
}

// excess names the part of the call that the limit forbids, or returns "".
func (l *toolLimit) excess(call ToolCall) string {
	if len(l.Actions) > 0 && !slices.Contains(l.Actions, call.Action) {
		return "this action"
	}
	if len(l.Locations) > 0 && !slices.Contains(l.Locations, call.Location) {
		return "this location"
	}
	for name, limit := range l.Arguments {
		if !(limit.Absent && isAbsent(name, call.Arguments)) && !limit.allowsAt(name, call.Arguments) {
			return "this value of the argument " + name
		}
	}
	return ""
}

// allowsAt reports whether arguments has an allowed value at the dotted path. A dot is ambiguous:
// "a.b" can be one key, or the key b inside a. A tool may read it either way, so if arguments has
// both "a.b" and "a", both readings must give an allowed value.
func (l *argumentLimit) allowsAt(path string, arguments any) bool {
	object, _ := arguments.(map[string]any)
	value, isFound := object[path]
	if isFound && !l.allows(value) {
		return false
	}
	for i, c := range path {
		if inner, exists := object[path[:i]]; c == '.' && exists {
			if isFound = true; !l.allowsAt(path[i+1:], inner) {
				return false
			}
		}
	}
	return isFound
}

var (
	jsonNumber = regexp.MustCompile(`^-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?$`)
	dotSegment = regexp.MustCompile(`(^|[/\\])\.\.?([/\\]|$)`)
)

func (l *argumentLimit) allows(value any) bool {
	switch value := value.(type) {
	case bool:
		return slices.Contains(l.OneOf, strconv.FormatBool(value))
	case string:
		return slices.Contains(l.OneOf, value) ||
			slices.ContainsFunc(l.Patterns, func(pattern string) bool { return fits(pattern, value) })
	}
	encoded, _ := json.Marshal(value)
	text := string(encoded)
	number, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return false
	}
	if l.Minimum != nil && l.Maximum != nil {
		exact := big.NewFloat(number)
		if integer, err := strconv.ParseUint(text, 10, 64); err == nil {
			exact = new(big.Float).SetUint64(integer)
		}
		return exact.Cmp(new(big.Float).SetUint64(*l.Minimum)) >= 0 && exact.Cmp(new(big.Float).SetUint64(*l.Maximum)) <= 0
	}
	// Numbers below 2^53 are compared by value, so 1 equals 1.0. Larger ones must have the same text.
	return slices.ContainsFunc(l.OneOf, func(listed string) bool {
		other, _ := strconv.ParseFloat(listed, 64)
		return listed == text || jsonNumber.MatchString(listed) && other == number && math.Abs(number) < 1<<53
	})
}

// fits reports whether value matches a pattern of slash-separated segments. A * at the end of the
// pattern matches the rest of the value. A * at the end of an earlier segment matches the rest of
// that segment, which must not be empty.
func fits(pattern, value string) bool {
	wanted := strings.Split(pattern, "/")
	parts := strings.SplitN(value, "/", len(wanted))
	if len(parts) != len(wanted) || dotSegment.MatchString(value) {
		return false
	}
	for i, part := range parts {
		prefix, isPattern := strings.CutSuffix(wanted[i], "*")
		if !strings.HasPrefix(part, prefix) || !isPattern && part != prefix || isPattern && part == "" && i < len(parts)-1 {
			return false
		}
	}
	return true
}

// isAbsent reports whether arguments has no value at the dotted path, whether its dots separate
// keys or are part of them. It ignores case, as some JSON decoders do.
func isAbsent(path string, arguments any) bool {
	object, isObject := arguments.(map[string]any)
	fold := func(s string) string { return strings.ToUpper(strings.ToLower(s)) }
	for name, value := range object {
		key := fold(name) + "."
		rest, isInside := strings.CutPrefix(fold(path), key)
		if strings.HasPrefix(key, fold(path)+".") || isInside && !isAbsent(rest, value) {
			return false
		}
	}
	return isObject
}
