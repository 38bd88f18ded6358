package selector

import (
	"bufio"
	"io"

	"github.com/beevik/etree"
)

// An xmlPart is an element, or one of its attributes.
type xmlPart struct {
	element   *etree.Element
	attribute string
}

// Encode writes the document to w without the elements and attributes at the paths in ignore, and
// reports whether there is a document. It ignores errors of w, which is meant to be a hash.
//
// The encoding is not canonical: prefixes, white space, comments, and the order of attributes all
// count. Only escaping, quotes, and the space inside tags don't. Fingerprints depend on it, so it
// must never change. Text is written as it is, and everything else begins with a NUL byte, which no
// document contains.
func (x *XML) Encode(w io.Writer, ignore []string) bool {
	if x.document == nil {
		return false
	}
	e := xmlEncoder{out: bufio.NewWriterSize(w, 512), ignored: map[xmlPart]bool{}}
	for _, text := range ignore {
		path, _ := parseXMLPath(text)
		for _, element := range path.elements(x) {
			e.ignored[xmlPart{element, path.attribute}] = true
		}
	}
	e.element(x.document)
	_ = e.out.Flush()
	return true
}

type xmlEncoder struct {
	out     *bufio.Writer
	ignored map[xmlPart]bool
}

func (e xmlEncoder) element(element *etree.Element) {
	if e.ignored[xmlPart{element: element}] {
		return
	}
	e.markup('<', element.Space, element.Tag)
	for _, a := range element.Attr {
		if a.Space == "xmlns" || !e.ignored[xmlPart{element, a.Key}] {
			e.markup('@', a.Space, a.Key, a.Value)
		}
	}
	for _, token := range element.Child {
		switch t := token.(type) {
		case *etree.Element:
			e.element(t)
		case *etree.CharData:
			_, _ = e.out.WriteString(t.Data)
		case *etree.Comment:
			e.markup('-', t.Data)
		case *etree.ProcInst:
			e.markup('?', t.Target, t.Inst)
		case *etree.Directive:
			e.markup('!', t.Data)
		}
	}
	e.markup('>')
}

// markup writes a NUL byte and kind, and then each field with a NUL byte after it.
func (e xmlEncoder) markup(kind byte, fields ...string) {
	_ = e.out.WriteByte(0)
	_ = e.out.WriteByte(kind)
	for _, field := range fields {
		_, _ = e.out.WriteString(field)
		_ = e.out.WriteByte(0)
	}
}
