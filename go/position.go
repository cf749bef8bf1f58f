package chancery

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"strings"
)

// clusterID identifies one replicated log. A restore creates an ID with a higher generation.
type clusterID struct{ generation, random uint64 }

func (c clusterID) MarshalText() ([]byte, error) {
	return fmt.Appendf(nil, "%d-%016x", c.generation, c.random), nil
}

func (c *clusterID) UnmarshalText(text []byte) error {
	if _, err := fmt.Sscanf(string(text), "%d-%x", &c.generation, &c.random); err != nil {
		return fmt.Errorf("a cluster ID is a number, a dash and 16 hex digits: %w", err)
	}
	return nil
}

// position is a decoded consistency token. Revisions are comparable only within one cluster ID.
type position struct {
	cluster  clusterID
	revision uint64
}

func parsePosition(token string) (position, bool) {
	b, ok := decodeBase64(token)
	if !ok || len(b) != 24 {
		return position{}, false
	}
	word := binary.BigEndian.Uint64
	return position{clusterID{word(b), word(b[8:])}, word(b[16:])}, true
}

func (p position) String() string {
	var b []byte
	for _, word := range []uint64{p.cluster.generation, p.cluster.random, p.revision} {
		b = binary.BigEndian.AppendUint64(b, word)
	}
	return base64URL.EncodeToString(b)
}

var base64URL = base64.RawURLEncoding.Strict()

// decodeBase64 accepts only the canonical encoding. Even the strict decoder skips line breaks.
func decodeBase64(text string) ([]byte, bool) {
	b, err := base64URL.DecodeString(text)
	return b, err == nil && !strings.ContainsAny(text, "\r\n")
}
