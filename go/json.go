package chancery

import (
	"bytes"
	"encoding/json"
	"io"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"
)

const (
	maxJSONDepth   = 16
	maxJSONMembers = 64
)

// parseObject reads one object of I-JSON (RFC 7493), with numbers as [json.Number].
// [json.Unmarshal] would accept duplicate members and invalid Unicode, and ignore the case of names.
func parseObject(text []byte) (map[string]any, bool) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	value, ok := parseValue(decoder, 0)
	object, isObject := value.(map[string]any)
	_, end := decoder.Token()
	return object, ok && isObject && end == io.EOF && utf8.Valid(text) && !hasLoneSurrogate(text)
}

func parseValue(decoder *json.Decoder, depth int) (any, bool) {
	token, err := decoder.Token()
	if number, isNumber := token.(json.Number); isNumber {
		_, err = number.Float64()
	}
	if _, isNested := token.(json.Delim); err != nil || !isNested {
		return token, err == nil
	}
	if depth == maxJSONDepth {
		return nil, false
	}
	if token == json.Delim('[') {
		array := []any{}
		for decoder.More() {
			element, ok := parseValue(decoder, depth+1)
			if !ok {
				return nil, false
			}
			array = append(array, element)
		}
		_, err = decoder.Token()
		return array, err == nil
	}
	object := map[string]any{}
	for decoder.More() {
		key, _ := decoder.Token()
		name, ok := key.(string)
		if _, isDuplicate := object[name]; !ok || isDuplicate || len(object) == maxJSONMembers {
			return nil, false
		}
		if object[name], ok = parseValue(decoder, depth+1); !ok {
			return nil, false
		}
	}
	_, err = decoder.Token()
	return object, err == nil
}

// hasLoneSurrogate finds an escape such as \ud800 that is not half of a pair.
func hasLoneSurrogate(text []byte) bool {
	escape := func(i int) rune {
		if i+6 > len(text) || text[i] != '\\' || text[i+1] != 'u' {
			return 0
		}
		unit, _ := strconv.ParseUint(string(text[i+2:i+6]), 16, 16)
		return rune(unit)
	}
	for i := 0; i < len(text); i++ {
		if text[i] != '\\' {
			continue
		}
		if first := escape(i); utf16.IsSurrogate(first) {
			i += 6
			if utf16.DecodeRune(first, escape(i)) == utf8.RuneError {
				return true
			}
		}
		i++
	}
	return false
}
