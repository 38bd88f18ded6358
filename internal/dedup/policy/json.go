package policy

import (
	"bytes"
	"encoding/json/jsontext"
	"iter"
	"strconv"
	"strings"
)

// maxJSONDepth is how deep a JSON text may be nested to be compared by value. To sort the
// members of an object moves all that is in it, once for each level.
const maxJSONDepth = 200

// canonicalJSON returns a JSON text with its members sorted, without white space, and
// without what the pointers name. Numbers keep their digits. It reports false for what is
// no JSON, too deep, or read differently by different programs: a name twice in an object,
// broken UTF-8.
func canonicalJSON(text []byte, ignore []string) ([]byte, bool) {
	if tooDeep(text) {
		return nil, false
	}
	value := jsontext.Value(bytes.Clone(withoutMark(text))) // Canonicalize writes into it
	if value.Canonicalize(jsontext.CanonicalizeRawInts(false), jsontext.CanonicalizeRawFloats(false)) != nil {
		return nil, false
	}
	return without(value, ignore), true
}

// withoutMark cuts off a byte order mark, which parsers may ignore (RFC 8259, 8.1).
func withoutMark(text []byte) []byte { return bytes.TrimPrefix(text, []byte("\ufeff")) }

func tooDeep(text []byte) bool {
	depth, quoted := 0, false
	for i := 0; i < len(text) && depth <= maxJSONDepth; i++ {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted
		case quoted && c == '\\':
			i++
		case !quoted && (c == '{' || c == '['):
			depth++
		case !quoted && (c == '}' || c == ']'):
			depth--
		}
	}
	return depth > maxJSONDepth
}

// without returns a canonical value without what the pointers name.
func without(value jsontext.Value, pointers []string) jsontext.Value {
	kind := value.Kind()
	if len(pointers) == 0 || kind != '{' && kind != '[' {
		return value
	}
	out := append(make(jsontext.Value, 0, len(value)), byte(kind))
	for step, inner := range entries(value) {
		named, below := follow(pointers, step)
		if named {
			continue
		}
		if len(out) > 1 {
			out = append(out, ',')
		}
		if kind == '{' {
			out, _ = jsontext.AppendQuote(out, step) // it was valid when it was read
			out = append(out, ':')
		}
		out = append(out, without(inner, below)...)
	}
	return append(out, value[len(value)-1])
}

// follow takes one step along JSON pointers (RFC 6901). It reports whether one of them
// ends there, and returns the rest of the others that lead there.
func follow(pointers []string, step string) (named bool, below []string) {
	for _, p := range pointers {
		first, rest := p, ""
		if i := strings.IndexByte(p[1:], '/') + 1; i > 0 {
			first, rest = p[:i], p[i:]
		}
		switch {
		case jsontext.Pointer(first).LastToken() != step:
		case rest == "":
			named = true
		default:
			below = append(below, rest)
		}
	}
	return named, below
}

// entries yields the names and values of an object, or the indexes and elements of an
// array. The value must be valid, and what is yielded is overwritten by the next one.
func entries(value jsontext.Value) iter.Seq2[string, jsontext.Value] {
	return func(yield func(string, jsontext.Value) bool) {
		d := jsontext.NewDecoder(bytes.NewBuffer(value), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
		open, err := d.ReadToken()
		kind := open.Kind()
		for i := 0; err == nil && d.PeekKind() != kind+2; i++ { // } is { + 2, and so with brackets
			step := strconv.Itoa(i)
			if kind == '{' {
				name, _ := d.ReadToken()
				step = name.String()
			}
			var inner jsontext.Value
			if inner, err = d.ReadValue(); err != nil || !yield(step, inner) {
				return
			}
		}
	}
}

func isJSON(text []byte) bool {
	return jsontext.Value(withoutMark(text)).IsValid(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
}

// jsonAt returns the string or number that a pointer names: a number by its digits, a
// string with a quote before it. Several are there if a name on the way stands twice, or if
// programs read the string differently; the rest of the text may be as ambiguous as it likes.
func jsonAt(text []byte, pointer string) (found string, several bool) {
	value := jsontext.Value(withoutMark(text))
	if !isJSON(text) {
		return "", false
	}
	for token := range jsontext.Pointer(pointer).Tokens() {
		var next jsontext.Value
		for step, inner := range entries(value) {
			if step == token {
				several = several || next != nil
				next = inner.Clone()
			}
		}
		value = next
	}
	switch value.Kind() {
	case '0':
		return string(bytes.TrimSpace(value)), several
	case '"':
		text, err := jsontext.AppendUnquote([]byte{'"'}, value)
		return string(text), several || err != nil
	default:
		return "", several
	}
}
