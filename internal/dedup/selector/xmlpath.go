package selector

import (
	"iter"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/beevik/etree"
)

// This file evaluates a subset of XPath 1.0, in which names match whatever their prefix. It doesn't
// use etree's own paths, which visit an element once for each child that satisfies a predicate. A
// client could then make a path allocate a gigabyte for a body of 64 KiB.

// An xmlPath is a parsed path, such as /Envelope//item[2]/@id.
type xmlPath struct {
	steps     []xmlStep
	attribute string // empty if the path selects elements
}

// An xmlStep selects children by their name and predicates.
type xmlStep struct {
	anyDepth   bool   // the step follows "//"
	name       string // "*" for any
	predicates []xmlPredicate
}

// An xmlPredicate is [position], [name='text'], or [@name='text'].
type xmlPredicate struct {
	position    int // from 1; 0 for the other forms
	isAttribute bool
	name, text  string
}

// IsXMLPath reports whether path uses only the supported subset of XPath: /, //, *, [n],
// [child='text'], [@name='text'], and a final /@name, without prefixes.
func IsXMLPath(path string) bool {
	_, ok := parseXMLPath(path)
	return ok
}

func parseXMLPath(text string) (path xmlPath, ok bool) {
	for text != "" {
		if name, last := strings.CutPrefix(text, "/@"); last {
			path.attribute = name
			return path, isXMLName(name) && len(path.steps) > 0
		}
		var step xmlStep
		text, ok = strings.CutPrefix(text, "/")
		text, step.anyDepth = strings.CutPrefix(text, "/")
		end := strings.IndexAny(text, "/[")
		if end < 0 {
			end = len(text)
		}
		step.name, text = text[:end], text[end:]
		isName := step.name == "*" || isXMLName(step.name)
		ok = ok && isName
		for ok && strings.HasPrefix(text, "[") {
			var predicate xmlPredicate
			predicate, text, ok = cutPredicate(text[1:])
			step.predicates = append(step.predicates, predicate)
		}
		if !ok {
			return path, false
		}
		path.steps = append(path.steps, step)
	}
	return path, len(path.steps) > 0
}

// cutPredicate parses the predicate whose "[" precedes text.
func cutPredicate(text string) (p xmlPredicate, rest string, ok bool) {
	number, rest, ok := strings.Cut(text, "]")
	if position, err := strconv.ParseUint(number, 10, 31); err == nil {
		return xmlPredicate{position: int(position)}, rest, ok && position > 0
	}
	text, p.isAttribute = strings.CutPrefix(text, "@")
	p.name, text, _ = strings.Cut(text, "='")
	p.text, text, _ = strings.Cut(text, "'")
	rest, ok = strings.CutPrefix(text, "]")
	return p, rest, ok && isXMLName(p.name)
}

// isXMLName reports whether name is an XML name without a prefix.
func isXMLName(name string) bool {
	for i, c := range name {
		isLetter := unicode.IsLetter(c) || c == '_'
		mayFollow := unicode.IsDigit(c) || unicode.IsMark(c) || c == '-' || c == '.'
		if !isLetter && (i == 0 || !mayFollow) {
			return false
		}
	}
	return name != ""
}

// elements returns the distinct elements that the path's steps select. Each step visits an element
// at most once.
func (p xmlPath) elements(x *XML) []*etree.Element {
	if x.document == nil {
		return nil
	}
	selected := []*etree.Element{x.document}
	for _, step := range p.steps {
		parents := selected
		if step.anyDepth {
			parents = withDescendants(parents)
		}
		selected = nil
		for _, parent := range parents {
			selected = step.appendChildren(selected, x, parent)
		}
	}
	return selected
}

// withDescendants returns the elements and all of their descendants, each once.
func withDescendants(elements []*etree.Element) []*etree.Element {
	given := make(map[*etree.Element]bool, len(elements))
	for _, e := range elements {
		given[e] = true
	}
	for i := 0; i < len(elements); i++ { // the loop appends to elements
		for child := range elements[i].ChildElementsSeq() {
			if !given[child] {
				elements = append(elements, child)
			}
		}
	}
	return elements
}

// appendChildren appends the children of parent that the step selects.
func (s xmlStep) appendChildren(selected []*etree.Element, x *XML, parent *etree.Element) []*etree.Element {
	start := len(selected)
	for child := range parent.ChildElementsSeq() {
		if s.name == "*" || s.name == child.Tag {
			selected = append(selected, child)
		}
	}
	for _, p := range s.predicates {
		position := 0
		kept := slices.DeleteFunc(selected[start:], func(e *etree.Element) bool {
			position++
			return !p.holds(x, e, position)
		})
		selected = selected[:start+len(kept)]
	}
	return selected
}

// holds reports whether e, which has the given position among its siblings, satisfies p.
func (p xmlPredicate) holds(x *XML, e *etree.Element, position int) bool {
	switch {
	case p.position > 0:
		return p.position == position
	case p.isAttribute:
		return slices.ContainsFunc(e.Attr, func(a etree.Attr) bool {
			return hasName(a, p.name) && attributeValue(a).Is(p.text)
		})
	}
	for child := range e.ChildElementsSeq() {
		if child.Tag == p.name && x.elementValue(child).Is(p.text) {
			return true
		}
	}
	return false
}

// hasName reports whether a has the given name after any prefix. A namespace declaration is no
// attribute.
func hasName(a etree.Attr, name string) bool { return a.Key == name && a.Space != "xmlns" }

// Values yields the value of each element or attribute at path, which must satisfy IsXMLPath.
func (x *XML) Values(path string) iter.Seq[XMLValue] {
	return func(yield func(XMLValue) bool) {
		parsed, _ := parseXMLPath(path)
		for _, e := range parsed.elements(x) {
			if parsed.attribute == "" && !yield(x.elementValue(e)) {
				return
			}
			for _, a := range e.Attr {
				if hasName(a, parsed.attribute) && !yield(attributeValue(a)) {
					return
				}
			}
		}
	}
}
