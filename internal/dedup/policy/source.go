package policy

import (
	"bytes"
	"encoding/json/jsontext"
	"slices"
	"strings"

	"idemproxy/internal/dedup/selector"
)

// Find is like Selector.Find, but a placeholder such as "undefined" counts as absent; see
// isPlaceholder.
//
// For an "all" source, Find combines the values of all selectors. It accepts placeholders there,
// because they can be a legitimate part of a combined key, such as an all-zero parent ID.
func (s *KeySource) Find(pattern string, req selector.Request) selector.Match {
	if len(s.All) == 0 {
		found := s.Selector.Find(pattern, req)
		text := found.Value
		if found.Kind == selector.KindJSON {
			text, _ = selector.JSONScalar(text)
		}
		found.Present = found.Present && !isPlaceholder(text)
		return found
	}

	all := selector.Match{Kind: kindAll, Present: true}
	var descriptions []string
	var value []byte
	for _, part := range s.All {
		f := part.Find(pattern, req)
		// the equals condition fails, so this source does not apply to the request
		if part.Equals != "" && f.Absent() {
			return f
		}
		descriptions = append(descriptions, f.Description)
		value = appendPart(appendPart(appendPart(value, string(f.Kind)), f.Name), f.Value)
		all.Ambiguous = all.Ambiguous || f.Ambiguous
		all.Present = all.Present && f.Present
	}
	all.Description = strings.Join(descriptions, " and ")
	all.Value = string(value)
	return all
}

// Find is like Selector.Find. A value other than p.Equals counts as absent, unless it is ambiguous.
func (p KeyPart) Find(pattern string, req selector.Request) selector.Match {
	f := p.Selector.Find(pattern, req)
	if p.Equals == "" {
		return f
	}
	if p.JSON == "" {
		f.Present = f.Value == string(p.Equals)
	} else {
		value, _ := selector.JSONValueAt(req.Body, p.JSON)
		f.Present = scalarText(value) == string(p.Equals)
	}
	f.Ambiguous = f.Ambiguous || p.inBatch(req)
	f.Value = string(p.Equals)
	f.Description += " with the value " + string(p.Equals)
	return f
}

// inBatch reports whether req is a batch, as in GraphQL, JSON-RPC, or XML-RPC, that may contain the
// operation that p.Equals names. A batch has no single key.
func (p KeyPart) inBatch(req selector.Request) bool {
	switch {
	case p.Equals == "":
		return false
	case p.InXML():
		xml := req.XML()
		return xml.MulticallHas(string(p.Equals)) && !xml.Value(p.XML).Is(string(p.Equals))
	default:
		return p.JSON != "" && jsontext.Value(selector.TrimBOM(req.Body)).Kind() == '[' &&
			bytes.Contains(req.Body, []byte(`"`+p.Equals+`"`)) && !p.Selector.Find("", req).Present
	}
}

// hasKeySelector reports whether any selector in key_from satisfies match.
func (r *Rule) hasKeySelector(match func(selector.Selector) bool) bool {
	return slices.ContainsFunc(r.KeyFrom, func(s KeySource) bool { return s.hasSelector(match) })
}

func (s *KeySource) hasSelector(match func(selector.Selector) bool) bool {
	return match(s.Selector) || slices.ContainsFunc(s.All, func(p KeyPart) bool { return match(p.Selector) })
}
