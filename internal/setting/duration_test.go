package setting_test

import (
	"testing"

	"idemproxy/internal/setting"
)

func TestDurations(t *testing.T) {
	for _, tc := range []struct{ text, exact, rounded string }{
		{"0", "0s", "0s"},
		{"1234us", "1.234ms", "1.2ms"},
		{"1234ms", "1.234s", "1.2s"},
		{"90.4s", "1m30.4s", "1m30s"},
		{"23h59m10s", "23h59m10s", "23h59m"},
		{"1d", "24h", "24h"},
		{"60h", "2d12h", "2d12h"},
		{"719h56m3s", "29d23h56m3s", "30d"},
		{"768h", "32d", "32d"},
		{"2562047h", "106751d23h", "106751d23h"},
	} {
		d, err := setting.ParseDuration(tc.text)
		if exact, rounded := setting.FormatDuration(d), setting.FormatRounded(d); err != nil || exact != tc.exact || rounded != tc.rounded {
			t.Errorf("%s: got %s and %s, %v; want %s and %s", tc.text, exact, rounded, err, tc.exact, tc.rounded)
		}
		if again, err := setting.ParseDuration(tc.exact); again != d || err != nil {
			t.Errorf("%s: got %v, %v; want %v", tc.exact, again, err, d)
		}
	}
	for _, text := range []string{"", "d", "5", "1.5d", "-1d", "1d5", "1d-12h", "106752d", "106751d24h"} {
		if d, err := setting.ParseDuration(text); err == nil {
			t.Errorf("%q: got %v, want an error", text, d)
		}
	}
}
