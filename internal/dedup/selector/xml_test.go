package selector

import (
	"bytes"
	"errors"
	"net/textproto"
	"strings"
	"testing"

	"github.com/beevik/etree"
)

func parse(contentType, body string) *XML {
	return ParseXML(textproto.MIMEHeader{"Content-Type": {contentType}}, []byte(body))
}

func TestXMLValues(t *testing.T) {
	const ambiguous = "(ambiguous)"
	for _, tc := range []struct{ path, body, want string }{
		{"/a/b", `<a><b>1</b></a>`, "1"},
		{"/a/b", `<x:a xmlns:x="urn:x"><y:b xmlns:y="urn:y">1</y:b></x:a>`, "1"},
		{"/a/b", `<a><c><b>1</b></c></a>`, ""},
		{"/b", `<a><b>1</b></a>`, ""},
		{"//b", `<a><c><b>1</b></c></a>`, "1"},
		{"//a", `<a>1</a>`, "1"},
		{"//a//b", `<a><a><a><b>1</b></a></a></a>`, "1"},
		{"/*/*/b", `<a><c><b>1</b></c></a>`, "1"},
		{"/a/b[2]", `<a><b>1</b><c/><b>2</b></a>`, "2"},
		{"/a/b[3]", `<a><b>1</b><b>2</b></a>`, ""},
		{"//b[1]", `<a><c><b>1</b></c><c><b>2</b></c></a>`, ambiguous},
		{"/a/m[n='x']/v", `<a><m><n>y</n><v>1</v></m><m><n> x </n><v>2</v></m></a>`, "2"},
		{"/a/m[n='x']/v", `<a><m><n>x</n><n><s>x</s></n><v>1</v></m></a>`, "1"},
		{"/a/m[n='/[@]'][2]/v", `<a><m><n>/[@]</n></m><m/><m><n>/[@]</n><v>3</v></m></a>`, "3"},
		{"/a/b[@k='x']", `<a><b k="y">1</b><b p:k="x">2</b></a>`, "2"},
		{"/a/@id", `<a p:id=" &lt;1 " xmlns:id="urn:id"/>`, "<1"},
		{"/a/@id", `<a id="1" p:id="2"/>`, ambiguous},
		{"/a/@id", `<a id="1" id="1"/>`, ambiguous},
		{"/größe", `<größe>1</größe>`, "1"},

		{"/a", "<a>\n A&amp;&#66;<![CDATA[&amp;]]> </a>", "A&B&amp;"},
		{"/a", "<a> <value> <string>1</string> </value> <empty/> </a>", "1"},
		{"/a", `<a><!-- note -->1</a>`, "1"},
		{"/a/b", `<a><b>1</b><b>1</b></a>`, ambiguous},
		{"/a/b", `<a><b/><b>1</b></a>`, ambiguous},
		{"/a", `<a><b>1</b><c>2</c></a>`, ambiguous},
		{"/a", `<a>1<b>2</b></a>`, ambiguous},
		{"/a", `<a>ad<!---->min</a>`, ambiguous},
		{"/a", `<a href="#id0"/>`, ambiguous},
		{"/a", `<a><xop:Include href="cid:1"/></a>`, ambiguous},
		{"/a", `<a href="/orders/1">1</a>`, "1"},
		{"/a", "<a>" + strings.Repeat("x", maxParsed+1) + "</a>", ambiguous},
	} {
		if !IsXMLPath(tc.path) {
			t.Errorf("%s is not a valid path", tc.path)
		}
		m := Selector{XML: tc.path}.Find("", Request{Body: []byte(tc.body)})
		got := m.Value
		if m.Ambiguous {
			got += ambiguous
		}
		if got != tc.want || m.Present != (m.Value != "") || m.Repeated != nil {
			t.Errorf("%s in %.80s: got %.80q (present: %t), want %q", tc.path, tc.body, got, m.Present, tc.want)
		}
	}
}

func TestUnsupportedXMLPaths(t *testing.T) {
	for _, path := range []string{
		"", "/", "//", "a", "a/b", "/a/", "/a//", "///a", "/s:a", "/a/text()", "/a|/b", "/a/.", "/a/..", "./a", "/a b", "/a*", "/1a",
		"/@id", "/a//@id", "/a/@", "/a/@*", "/a/@p:id", "/a/@id/b", "/a@id", "/child::a",
		"/a[0]", "/a[-1]", "/a[+1]", "/a[1", "/a[]", "/a[b]", "/a[@b]", "/a[last()]", "/a[1]b", "/[1]", "/a[99999999999]",
		`/a[b="x"]`, "/a[b=x]", "/a[b='x]", "/a[b='x'", "/a[b = 'x']", "/a[b!='x']", "/a[p:b='x']", "/a[b/c='x']", "/a[text()='x']",
		"/a[b='x' and c='y']", "/a[*='x']",
	} {
		if IsXMLPath(path) {
			t.Errorf("%q is accepted", path)
		}
	}
}

func TestXMLCharsets(t *testing.T) {
	declare := func(charset string) string { return `<?xml version="1.0" encoding='` + charset + `'?>` }
	for _, tc := range []struct{ contentType, body, want string }{
		{"text/xml", "<a>ü</a>", "ü"},
		{"text/xml; charset=ISO-8859-1", "<a>\xfc\x80</a>", "ü€"},
		{"text/xml; charset=ISO-8859-1", "<a>Á</a>", "Ã\u0081"},
		{"text/xml; charset=ISO-8859-1", "\ufeff<a>ü</a>", "ü"},
		{"text/xml; charset=utf-8", declare("windows-1251") + "<a>\xff</a>", "я"},
		{"text/xml; charset=windows-1251", `<?xml version="1.0"?>` + "<a>\xff</a>", "я"},
		{"", declare("Shift_JIS") + "<a>\x93\xfa</a>", "日"},
		{"", declare("ISO-2022-JP") + "<a>\x1b$B<\"\x1b(B</a>", "滋"},
		{"", declare("cp850") + "<a>1</a>", "1"},
		{"text/xml; charset=utf-8", declare("utf-16") + "<a>Müller</a>", "Müller"},
		{"text/xml", declare("utf-16") + "<a>Müller</a>", "Müller"},
		{"text/xml; charset=iso-8859-1", declare("utf-16") + "<a>M\xfcller</a>", "Müller"},
		{"text/xml; charset=iso-8859-1", declare("utf-8") + "<a>M\xfcller</a>", "Müller"},
		{"text/xml; charset=iso-8859-1", declare("utf-8") + "<a>Müller</a>", "Müller"},
		{"text/xml", declare("utf-16") + "<a>M\xfcller</a>", ""},
		{"", "\n" + declare("latin1") + declare("latin1") + "<a>\xfc</a>", "ü"},
	} {
		if x := parse(tc.contentType, tc.body); x.Value("/a").Text != tc.want {
			t.Errorf("%q: got %q, %v; want %q", tc.body, x.Value("/a").Text, x.Err, tc.want)
		}
	}
}

func TestUnreadableXML(t *testing.T) {
	nested := func(depth int) string { return strings.Repeat("<a>", depth) + strings.Repeat("</a>", depth) }
	inRoot := func(node string, n int) string { return "<a>" + strings.Repeat(node, n) + "</a>" }
	for name, tc := range map[string]struct {
		contentType, body string
		readable          bool
		err               error
	}{
		"empty":           {"text/xml", "", false, nil},
		"JSON":            {"application/json", `{"a": "<a/>"}`, false, nil},
		"HTML":            {"text/html", "<!doctype html><p>1<br>", false, nil},
		"JPEG":            {"image/jpeg", "\xff\xd8\xff\xe1\x00<Exif", false, nil},
		"Word":            {"application/vnd.openxmlformats-officedocument.wordprocessingml.document", "PK\x03\x04", false, nil},
		"any media type":  {"application/x-www-form-urlencoded", "<a/>", true, nil},
		"truncated":       {"application/soap+xml; action=pay", "<a><b>", false, errMalformedXML},
		"only a prolog":   {"", `<?xml version="1.0"?>`, false, errMalformedXML},
		"two roots":       {"text/xml", "<a/><a/>", false, errMalformedXML},
		"text before":     {"text/xml", "Warning: <a/>", false, errMalformedXML},
		"text after":      {"text/xml", "<a/>Warning", false, errMalformedXML},
		"unknown entity":  {"text/xml", "<a>&nbsp;</a>", false, errMalformedXML},
		"long prolog":     {"text/xml", `<?xml version="1.0"` + strings.Repeat(" ", maxXMLDeclaration) + "?><a/>", false, errMalformedXML},
		"stray ENTITY":    {"text/xml", `<!ENTITY e "1"><a/>`, false, errMalformedXML},
		"DOCTYPE":         {"", `<!DOCTYPE a SYSTEM "http://[::1]/a>.dtd"><a/>`, true, nil},
		"empty subset":    {"", `<!DOCTYPE cXML SYSTEM "x.dtd"[]><cXML/>`, true, nil},
		"blank subset":    {"", "<!DOCTYPE a [\r\n] ><a/>", true, nil},
		"second subset":   {"", `<!DOCTYPE a [][<!ENTITY e "]>">]><a/>`, false, errDoctype},
		"internal subset": {"", `<!DOCTYPE a [<!ATTLIST a id CDATA "1">]><a/>`, false, errDoctype},
		"MTOM":            {`multipart/related; type="application/xop+xml"; boundary=b`, "--b\r\n\r\n<a/>\r\n--b--", false, errMultipartXML},
		"UTF-16":          {"", "\xff\xfe<\x00a\x00/\x00>\x00", false, errCharset},
		"UTF-16, no BOM":  {"", "\x00<\x00a\x00/\x00>", false, errCharset},
		"invalid UTF-8":   {"", "<a>\xfc</a>", false, errCharset},
		"invalid bytes":   {"text/xml; charset=shift_jis", "<a>\x93 </a>", false, errCharset},
		"unknown charset": {"text/xml; charset=cp850", "<a>\x81</a>", false, errCharset},
		"expanding text":  {"text/xml; charset=latin1", inRoot("\x80", maxConverted/3+1), false, errTooLarge},
		"large ASCII":     {"text/xml; charset=latin1", inRoot("x", maxConverted+1), true, nil},

		"deepest":         {"", nested(maxXMLDepth), true, nil},
		"too deep":        {"", nested(maxXMLDepth + 1), false, errComplexXML},
		"most elements":   {"", inRoot("<b></b>", maxXMLNodes-1), true, nil},
		"many elements":   {"", inRoot("<b/>", maxXMLNodes), false, errComplexXML},
		"many attributes": {"", "<a" + strings.Repeat(` b='>'`, maxXMLNodes) + "/>", false, errComplexXML},
		"many comments":   {"", inRoot("<!---->", maxXMLNodes), false, errComplexXML},
		"false comment":   {"", `<?p <!-- ?>` + inRoot("<b/>", maxXMLNodes) + "<!-- -->", false, errComplexXML},
		"signs in text":   {"", inRoot(`a="b" > `, maxXMLNodes), true, nil},
		"tags in CDATA":   {"", "<a><![CDATA[" + inRoot("<b/>", maxXMLNodes) + "]]></a>", true, nil},
		"tags in comment": {"", "<a><!-->" + inRoot("<b/>", maxXMLNodes) + "--></a>", true, nil},
	} {
		if x := parse(tc.contentType, tc.body); (x.document != nil) != tc.readable || !errors.Is(x.Err, tc.err) {
			t.Errorf("%s: got readable = %t and the error %v, want %t and %v", name, x.document != nil, x.Err, tc.readable, tc.err)
		}
	}
	if x := ParseXML(textproto.MIMEHeader{"Content-Encoding": {"br"}}, []byte("\x1b\x03")); !errors.Is(x.Err, errEncodedXML) {
		t.Errorf("Brotli: got the error %v", x.Err)
	}
}

// Each reading of the text would allocate, in order to join its pieces.
func TestNestedXMLValuesAreReadOnce(t *testing.T) {
	const texts = 100
	allocations := func(depth int) float64 {
		body := strings.Repeat("<v>", depth) + strings.Repeat("<t> <![CDATA[ ]]></t>", texts) + strings.Repeat("</v>", depth)
		return testing.AllocsPerRun(1, func() {
			for range parse("", body).Values("//v") {
			}
		})
	}
	if flat, nested := allocations(1), allocations(100); nested > 2*flat {
		t.Errorf("got %v allocations for 100 levels, and %v for one", nested, flat)
	}
}

func encode(x *XML, ignore ...string) string {
	var b strings.Builder
	x.Encode(&b, ignore)
	return b.String()
}

func TestXMLEncoding(t *testing.T) {
	ignore := []string{"/a/id", "//b/@at"}
	const original = `<a x="1" y="2"><id>1</id><b at="1">5&amp;</b><c/></a>`
	for other, same := range map[string]bool{
		`<a x="1" y="2"><id><n>2</n></id><b p:at="2">5&amp;</b><c/></a>`:     true,
		`<a x='1'  y="&#50;"><b>5<![CDATA[&]]></b><c></c></a>`:               true,
		`<a x="1" y="2"><id>1</id><b at="1">6&amp;</b><c/></a>`:              false,
		`<a y="2" x="1"><id>1</id><b at="1">5&amp;</b><c/></a>`:              false,
		`<a x="1" y="2"><id>1</id><b at="1">5&amp; </b><c/></a>`:             false,
		`<a x="1" y="2"><id>1</id><b at="1">5<!---->&amp;</b><c/></a>`:       false,
		`<a x="1" y="2"><id>1</id><b at="1">5&amp;<c/></b></a>`:              false,
		`<a x="1" y="2"><id>1</id><b at="1">5&amp;</b><p:c/></a>`:            false,
		`<a x="1" y="2"><id>1</id><b at="1">5&amp;</b><c at="1"/></a>`:       false,
		`<a x="1" y="2"><id>1</id><b at="1">5&amp;</b><c><id>1</id></c></a>`: false,
		`<a x="1" y="2"><id>1</id><b xmlns:at="urn:x">5&amp;</b><c/></a>`:    false,
	} {
		if got := encode(parse("", other), ignore...) == encode(parse("", original), ignore...); got != same {
			t.Errorf("%s: got same = %t, want %t", other, got, same)
		}
	}
}

// countNodes returns the number of nodes below e that count toward maxXMLNodes, without CDATA
// sections.
func countNodes(e *etree.Element) int {
	n := len(e.Attr)
	for _, token := range e.Child {
		switch t := token.(type) {
		case *etree.CharData:
		case *etree.Element:
			n += 1 + countNodes(t)
		default:
			n++
		}
	}
	return n
}

// FuzzXML checks that no body or path causes a panic, that checkMarkup misses no node that the
// parser creates, and that bodies with the same encoding have the same values.
func FuzzXML(f *testing.F) {
	f.Add("text/xml", `<s:a x="1"><b>1</b><b><c> 2 </c></b></s:a>`, `<s:a x='1'><b>&#49;</b><b><c> 2 </c></b></s:a>`, "//b[2]")
	f.Add("", `<!DOCTYPE a SYSTEM "x><!--"><a k='>'><?p <!-- ?><![CDATA[<!--]]><!-->--></a>`, `<a k=">"/>`, "/a[@k='>']/@k")
	f.Add("text/xml; charset=latin1", "<?xml version='1.0' encoding='utf-16'?><!DOCTYPE a[ ]><a>\xfc</a>", "<a>ü</a>", "/a")
	f.Add("text/xml; charset=sjis", "<a><n>\x93\xfa</n><v href='#1'/></a>", "\ufeff<a><n>日</n><v href='#1'/></a>", "/*[n='日']/v")
	padding := strings.Repeat("<p/>", maxXMLNodes)
	f.Fuzz(func(t *testing.T, contentType, a, b, path string) {
		x, y := parse(contentType, a), parse(contentType, b)
		if x.document == nil {
			return
		}
		text, _ := decodeRequest(textproto.MIMEHeader{"Content-Type": {contentType}}, []byte(a))
		if nodes := countNodes(x.document); nodes > maxXMLNodes {
			t.Fatalf("got %d nodes", nodes)
		} else if checkMarkup(append(bytes.Clone(text), padding[:len("<p/>")*(maxXMLNodes+1-nodes)]...)) == nil {
			t.Errorf("checkMarkup counts fewer than the %d nodes of %q", nodes, a)
		}
		if !IsXMLPath(path) {
			return
		}
		encode(x, path)
		if first, second := x.Value(path), y.Value(path); encode(x) == encode(y) && first != second {
			t.Errorf("%q and %q have the same encoding, but the values %+v and %+v", a, b, first, second)
		}
	})
}
