package forward

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/upstream"
)

func TestTrustedProxies(t *testing.T) {
	for _, tc := range []struct {
		trusted []string
		yes, no []string
	}{
		{
			[]string{TrustLoopback, TrustPrivate},
			[]string{"127.9.9.9:1", "[::1]:80", "10.1.2.3:80", "172.31.255.255:80", "192.168.0.1:80", "[fd00::1]:80", "[::ffff:10.0.0.1]:80"},
			[]string{"172.32.0.1:80", "11.0.0.1:80", "203.0.113.9:80", "[2001:db8::1]:80", "[::ffff:8.8.8.8]:80", "0.0.0.0:80", "", "@", "127.0.0.1", "localhost:80"},
		},
		{[]string{"203.0.113.9", "198.51.100.7/24"}, []string{"203.0.113.9:80", "198.51.100.1:80"}, []string{"203.0.113.8:80", "127.0.0.1:80"}},
		{
			[]string{TrustPrivate},
			[]string{"169.254.169.126:80", "100.64.0.0:80", "100.127.255.255:80", "[fe80::1%eth0]:80"},
			[]string{"169.255.0.1:80", "100.63.255.255:80", "100.128.0.0:80", "[fec0::1]:80"},
		},
		{nil, nil, []string{"127.0.0.1:80"}},
	} {
		trusted, err := ParseTrustedProxies(tc.trusted...)
		if err != nil {
			t.Fatal(err)
		}
		for want, remotes := range map[bool][]string{true: tc.yes, false: tc.no} {
			for _, remote := range remotes {
				if trusted.has(peerOf(remote)) != want {
					t.Errorf("%q: has(%q) = %v, want %v", tc.trusted, remote, !want, want)
				}
			}
		}
	}
}

func TestForwardingHeaders(t *testing.T) {
	const (
		list, proto            = "X-Forwarded-For: ", "X-Forwarded-Proto: "
		local, private, public = "127.0.0.1", "10.0.0.1", "203.0.113.9"
	)
	trusted, _ := ParseTrustedProxies(TrustLoopback, TrustPrivate)
	parse := func(lines string) http.Header {
		h := http.Header{}
		for line := range strings.SplitSeq(lines, "|") {
			name, value, _ := strings.Cut(line, ": ")
			h.Add(name, value)
		}
		return h
	}
	for name, tc := range map[string]struct {
		peer, sent, want string
		hops             Hops
		tls              *tls.ConnectionState
	}{
		"IPv6 localhost":       {peer: "[::1]", sent: list + "a", want: list + "a"},
		"only X-Real-IP":       {peer: local, sent: "X-Real-IP: a", want: "X-Real-IP: a"},
		"only Forwarded":       {peer: local, sent: "Forwarded: for=a", want: "Forwarded: for=a"},
		"no client":            {peer: local, sent: proto + "https", want: proto + "https|" + list + local},
		"forged empty line":    {peer: local, sent: list + "|" + list + "a", want: list + "|" + list + "a"},
		"forged Connection":    {peer: local, sent: "X-Real-IP: a|Connection: X-Real-IP", want: "X-Real-IP: a"},
		"other spellings":      {peer: local, sent: list + "a|X_Forwarded_For: b|X.Real.IP: b|X-Forwarded-Client_Cert: b", want: list + "a"},
		"old scheme header":    {peer: local, sent: "X_FORWARDED_PROTO: https", want: proto + "https|" + list + local},
		"mixed scheme header":  {peer: local, sent: "X-FORWARDED_PROTO: https", want: proto + "https|" + list + local},
		"mixed and standard":   {peer: local, sent: proto + "http|X-FORWARDED_PROTO: https", want: proto + "http|" + list + local},
		"untrusted and mixed":  {peer: public, sent: "X-FORWARDED_PROTO: https", want: list + public},
		"two scheme headers":   {peer: local, sent: proto + "http|X_FORWARDED_PROTO: https", want: proto + "http|" + list + local},
		"old header with URL":  {peer: local, sent: "X_FORWARDED_PROTO: https://evil.test/?", want: list + local},
		"untrusted old header": {peer: public, sent: "X_FORWARDED_PROTO: https", want: list + public},
		"other scheme headers": {peer: local, sent: "X.Forwarded.Proto: https|X_FORWARDED_SSL: on", want: list + local},
		"other loopback":       {peer: "127.0.0.6", sent: list + "a", want: list + "a, 127.0.0.6"},
		"append":               {peer: "[fd00::1]", sent: list + "a|Forwarded: for=a", want: list + `a, fd00::1|Forwarded: for=a, for="[fd00::1]"`},
		"preserve":             {peer: private, hops: HopsPreserve, sent: list + "a|Forwarded: for=a", want: list + "a|Forwarded: for=a"},
		"preserve, no list":    {peer: private, hops: HopsPreserve, sent: "X-Real-IP: a", want: "X-Real-IP: a|" + list + private},
		"preserve, empty list": {peer: private, hops: HopsPreserve, sent: list + ",", want: list + ",, " + private},
		"preserve, untrusted":  {peer: public, hops: HopsPreserve, sent: list + local, want: list + public},
		"untrusted http":       {peer: public, sent: proto + "http", want: proto + "http|" + list + public},
		"untrusted URL":        {peer: public, sent: proto + "https://evil.test/?", want: list + public},
		"untrusted schemes":    {peer: public, sent: proto + "https|" + proto + "http", want: list + public},
		"untrusted over TLS":   {peer: public, tls: new(tls.ConnectionState), sent: proto + "http", want: proto + "https|" + list + public},
	} {
		in := httptest.NewRequest(http.MethodGet, "/", nil)
		in.RemoteAddr, in.Header, in.TLS = tc.peer+":1", parse(tc.sent), tc.tls
		got := New(&upstream.Upstream{URL: new(url.URL)}, true, trusted, tc.hops).Route(new(policy.Rule)).Outbound(in).Header
		if want := parse(tc.want + "|X-Forwarded-Host: example.com"); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
