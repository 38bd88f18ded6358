package policy_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"mime/multipart"
	"net/textproto"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
)

// formFingerprint returns the fingerprint of a body with fingerprint.body set to "auto". Each line
// of contentType becomes a Content-Type header.
func formFingerprint(contentType, body string) policy.FullFingerprint {
	f := policy.FingerprintRule{Enabled: true, Parts: []policy.Part{policy.PartBody}, Body: policy.BodyAuto}
	var lines []string
	for line := range strings.SplitSeq(contentType, "\n") {
		if line != "" {
			lines = append(lines, "Content-Type: "+line)
		}
	}
	return f.Of(selector.Request{Method: "POST", Target: "/x", Header: headers(lines...), Body: []byte(body)})
}

const urlencoded = "application/x-www-form-urlencoded"

func TestFingerprintOfURLEncodedForm(t *testing.T) {
	many := strings.Repeat("a&", 10_000)
	for name, tc := range map[string]struct {
		typeA, a, typeB, b string
		same               bool
	}{
		"order of names":      {urlencoded, "a=1&b=2", urlencoded, "b=2&a=1", true},
		"order of values":     {urlencoded, "a=1&a=2", urlencoded, "a=2&a=1", false},
		"other value":         {urlencoded, "a=1&b=2", urlencoded, "a=1&b=3", false},
		"one value fewer":     {urlencoded, "a=1&a=1", urlencoded, "a=1", false},
		"character set":       {urlencoded, "a=1&b=2", "Application/X-WWW-form-urlencoded; charset=utf-8", "b=2&a=1", true},
		"broken escape":       {urlencoded, "a=%zz&b=2", urlencoded, "b=2&a=%zz", false},
		"JSON sent as a form": {urlencoded, `{"a":"1&x=&y=&2"}`, urlencoded, `{"a":"1&y=&x=&2"}`, false},
		"semicolon":           {urlencoded, "a=1;c&b=2", urlencoded, "b=2&a=1;c", false},
		"another type":        {"text/plain", "a=1&b=2", "text/plain", "b=2&a=1", false},
		"form or text":        {"text/plain", "a=1", urlencoded, "a=1", false},
		"no type":             {"", "a=1&b=2", "", "b=2&a=1", false},
		"two types":           {urlencoded + "\n" + urlencoded, "a=1&b=2", urlencoded + "\n" + urlencoded, "b=2&a=1", false},
		"a broken type":       {urlencoded + "; x", "a=1&b=2", urlencoded + "; x", "b=2&a=1", false},
		"nothing":             {urlencoded, "", urlencoded, "", true},
		"many":                {urlencoded, "b=1&" + many[4:len(many)-1], urlencoded, many[4:] + "b=1", true},
		"too many":            {urlencoded, "b=1&" + many, urlencoded, many + "b=1", false},
		"too many, the same":  {urlencoded, many, urlencoded, many, true},
	} {
		t.Run(name, func(t *testing.T) {
			if got := formFingerprint(tc.typeA, tc.a) == formFingerprint(tc.typeB, tc.b); got != tc.same {
				t.Errorf("%.100q and %.100q: same %v, want %v", tc.a, tc.b, got, tc.same)
			}
		})
	}
}

func TestFingerprintIgnoresFormFields(t *testing.T) {
	r := newRule(t, func(r *policy.Rule) { r.Fingerprint.Ignore = []string{"x", "*.y"} })
	of := func(contentType, body string) policy.FullFingerprint {
		return r.Fingerprint.Of(post("/x", body, "Content-Type: "+contentType))
	}
	multi := func(name string) policy.FullFingerprint {
		return of(form(t, "B", field{"item", "", "", "tea"}, field{name, "", "", "1"}))
	}
	for name, ignored := range map[string]bool{"x": true, "buy.y": true, "X": false, "y": false, "buy.x": false, "x.y.z": false} {
		if got := of(urlencoded, "item=tea&"+name+"=1") == of(urlencoded, name+"=2&item=tea&"+name+"=3"); got != ignored {
			t.Errorf("field %s: ignored = %v, want %v", name, got, ignored)
		}
		if got := multi(name) == multi("x"); got != ignored {
			t.Errorf("multipart field %s: ignored = %v, want %v", name, got, ignored)
		}
	}
	if of(urlencoded, "%78=1") != of(urlencoded, "x=2") || of("text/plain", "x=1") == of("text/plain", "x=2") {
		t.Error("want fields ignored by their decoded name, and only in forms")
	}
}

// A field is one part of a multipart form. The file name is optional, and kind is the content type.
type field struct{ name, file, kind, content string }

// form encodes fields with mime/multipart.
func form(t testing.TB, boundary string, fields ...field) (contentType, body string) {
	t.Helper()
	var b bytes.Buffer
	w := multipart.NewWriter(&b)
	if err := w.SetBoundary(boundary); err != nil {
		t.Fatal(err)
	}
	for _, f := range fields {
		h := textproto.MIMEHeader{"Content-Disposition": {fmt.Sprintf("form-data; name=%q", f.name)}}
		if f.file != "" {
			h["Content-Disposition"][0] += fmt.Sprintf("; filename=%q", f.file)
		}
		if f.kind != "" {
			h.Set("Content-Type", f.kind)
		}
		p, err := w.CreatePart(h)
		if err == nil {
			_, err = p.Write([]byte(f.content))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return w.FormDataContentType(), b.String()
}

func TestFingerprintOfMultipartForm(t *testing.T) {
	base := []field{{"a", "", "", "1"}, {"f", "x.png", "image/png", "\x89PNG\r\n\x00\r\n"}, {"b", "", "", ""}}
	for name, tc := range map[string]struct {
		other []field
		same  bool
	}{
		"the same":                 {base, true},
		"order of names":           {[]field{base[2], base[1], base[0]}, true},
		"missing field":            {base[:2], false},
		"extra field":              {append([]field{{"c", "", "", ""}}, base...), false},
		"another name":             {[]field{{"A", "", "", "1"}, base[1], base[2]}, false},
		"another content":          {[]field{{"a", "", "", "2"}, base[1], base[2]}, false},
		"another file name":        {[]field{base[0], {"f", "y.png", "image/png", base[1].content}, base[2]}, false},
		"another type":             {[]field{base[0], {"f", "x.png", "image/gif", base[1].content}, base[2]}, false},
		"another file":             {[]field{base[0], {"f", "x.png", "image/png", "GIF"}, base[2]}, false},
		"a file as a field":        {[]field{base[0], {"f", "", "image/png", base[1].content}, base[2]}, false},
		"one name twice":           {[]field{base[0], base[0], base[1], base[2]}, false},
		"content in another field": {[]field{{"a", "", "", ""}, base[1], {"b", "", "", "1"}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			first := formFingerprint(form(t, "----one", base...))
			if got := first == formFingerprint(form(t, "----another", tc.other...)); got != tc.same {
				t.Errorf("same %v, want %v", got, tc.same)
			}
		})
	}
	ab, ba := []field{{"a", "", "", "1"}, {"a", "", "", "2"}}, []field{{"a", "", "", "2"}, {"a", "", "", "1"}}
	if formFingerprint(form(t, "x", ab...)) == formFingerprint(form(t, "x", ba...)) {
		t.Error("reordering the values of one field did not change the fingerprint")
	}
}

// A multipart body on which parsers could disagree is compared byte by byte, including its
// boundary.
func TestFingerprintOfAmbiguousMultipart(t *testing.T) {
	part := "Content-Disposition: form-data; name=\"a\"\r\n\r\n1"
	for name, tc := range map[string]struct {
		body  string // B is a placeholder for the boundary
		plain bool
	}{
		"plain":                    {"--B\r\n" + part + "\r\n--B--\r\n", true},
		"no final line break":      {"--B\r\n" + part + "\r\n--B--", true},
		"lower case":               {"--B\r\ncontent-disposition:form-data; name=a\r\n\r\n1\r\n--B--", true},
		"no parts":                 {"--B--\r\n", true},
		"further headers":          {"--B\r\nX-Y: z\r\n" + part + "\r\n--B--", true},
		"nothing":                  {"", false},
		"preamble":                 {"hello\r\n--B\r\n" + part + "\r\n--B--", false},
		"leading line break":       {"\r\n--B\r\n" + part + "\r\n--B--", false},
		"epilogue":                 {"--B\r\n" + part + "\r\n--B--\r\nbye", false},
		"truncated":                {"--B\r\n" + part, false},
		"truncated boundary":       {"--B\r\n" + part + "\r\n--B-", false},
		"no last boundary":         {"--B\r\n" + part + "\r\n--B\r\n", false},
		"line feeds alone":         {"--B\n" + strings.ReplaceAll(part, "\r", "") + "\n--B--", false},
		"line feeds in the header": {"--B\r\nX: 1\n" + part + "\r\n--B--", false},
		"a space at a boundary":    {"--B \r\n" + part + "\r\n--B--", false},
		"a longer boundary":        {"--B\r\n" + part + "\r\n--B1\r\nx\r\n--B--", false},
		"a folded line":            {"--B\r\nX: 1\r\n 2\r\n" + part + "\r\n--B--", false},
		"no disposition":           {"--B\r\nContent-Type: text/plain\r\n\r\n1\r\n--B--", false},
		"two dispositions":         {"--B\r\nContent-Disposition: form-data; name=\"b\"\r\n" + part + "\r\n--B--", false},
		"no name":                  {"--B\r\nContent-Disposition: form-data\r\n\r\n1\r\n--B--", false},
		"two names":                {"--B\r\nContent-Disposition: form-data; name=a; name=b\r\n\r\n1\r\n--B--", false},
		"another disposition":      {"--B\r\nContent-Disposition: attachment; name=a\r\n\r\n1\r\n--B--", false},
		"no header":                {"--B\r\n\r\n1\r\n--B--", false},
		"a long disposition":       {"--B\r\nContent-Disposition: form-data; name=" + strings.Repeat("a", 8000) + "\r\n\r\n1\r\n--B--", true},
		"disposition too long":     {"--B\r\nContent-Disposition: form-data; name=" + strings.Repeat("a", 8200) + "\r\n\r\n1\r\n--B--", false},
		"a tab in the header":      {"--B\r\nX:\t1\t2\r\n" + part + "\r\n--B--", true},
		"a control character":      {"--B\r\nContent-Disposition: form-data; name=\"\x1d\"\r\n\r\n1\r\n--B--", false},
		"a delete character":       {"--B\r\nX: \x7f\r\n" + part + "\r\n--B--", false},
		"no colon":                 {"--B\r\nX\r\n" + part + "\r\n--B--", false},
	} {
		t.Run(name, func(t *testing.T) {
			with := func(boundary string) policy.FullFingerprint {
				return formFingerprint("multipart/form-data; boundary="+boundary, strings.ReplaceAll(tc.body, "B", boundary))
			}
			if tc.body == "" {
				if with("b1") != exactFingerprint("") {
					t.Error("empty body is not compared byte by byte")
				}
			} else if got := with("b1") == with("b2"); got != tc.plain {
				t.Errorf("parsed as a form = %v, want %v", got, tc.plain)
			}
		})
	}
	body := "--B\r\n" + part + "\r\n--B--\r\n"
	for _, contentType := range []string{"", "multipart/form-data", "multipart/mixed; boundary=B", "multipart/form-data; boundary=C", "multipart/form-data; boundary=B\nmultipart/form-data; boundary=B", `multipart/form-data; boundary=""`} {
		if formFingerprint(contentType, body) != exactFingerprint(body) {
			t.Errorf("%q is not compared byte by byte", contentType)
		}
	}
}

// If fingerprints of forms changed, retries would be rejected after an upgrade. The expected values
// come from an independent implementation.
func TestFingerprintOfFormsIsGolden(t *testing.T) {
	got := formFingerprint(urlencoded, "b=2&a=1&b=1")
	if got := hex.EncodeToString(got[:]); got != "0b3d60c7f8a08dde339026ae040ee06a9ec33ed08ae9a72747dfc3abd33e1c36" {
		t.Errorf("fingerprint changed to %s; retries would be rejected after an upgrade", got)
	}
	got = formFingerprint(form(t, "x", field{"b", "", "", "1"}, field{"a", "f.txt", "text/plain", "hello"}))
	if got := hex.EncodeToString(got[:]); got != "7228cd95f60fa913eb89f2ffaac43f8500b934aed686ffa9a456ba920643f6c3" {
		t.Errorf("fingerprint changed to %s; retries would be rejected after an upgrade", got)
	}
}
