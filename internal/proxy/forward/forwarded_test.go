package forward

import "testing"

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
		{nil, nil, []string{"127.0.0.1:80"}},
	} {
		trusted, err := ParseTrustedProxies(tc.trusted...)
		if err != nil {
			t.Fatal(err)
		}
		for want, remotes := range map[bool][]string{true: tc.yes, false: tc.no} {
			for _, remote := range remotes {
				if trusted.has(remote) != want {
					t.Errorf("%q: has(%q) = %v, want %v", tc.trusted, remote, !want, want)
				}
			}
		}
	}
}
