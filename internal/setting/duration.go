package setting

import (
	"cmp"
	"errors"
	"math"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

// ParseDuration is like time.ParseDuration, but also accepts a leading number of days, as in 1d12h.
func ParseDuration(text string) (time.Duration, error) {
	before, rest, found := strings.Cut(text, "d")
	days, err := strconv.ParseUint(before, 10, 32)
	if !found || err != nil || strings.ContainsAny(rest, "+-") {
		return time.ParseDuration(text)
	}
	d, err := time.ParseDuration(cmp.Or(rest, "0"))
	if time.Duration(days) > (math.MaxInt64-d)/day {
		return 0, errors.New("duration is too long")
	}
	return time.Duration(days)*day + d, err
}

// FormatDuration formats d exactly, in a form that ParseDuration accepts. It omits trailing zero
// units, and uses days from two days on: 1m30s, 24h, 30d.
func FormatDuration(d time.Duration) string {
	if d >= 2*day {
		days := strconv.Itoa(int(d/day)) + "d"
		if d%day == 0 {
			return days
		}
		return days + FormatDuration(d%day)
	}
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

// FormatRounded is like FormatDuration, but rounds a measured duration to at most two units: 1.2ms,
// 5m3s, 23h59m, 30d.
func FormatRounded(d time.Duration) string {
	unit := 100 * time.Microsecond
	switch {
	case d >= 2*day:
		unit = time.Hour
	case d >= time.Hour:
		unit = time.Minute
	case d >= time.Minute:
		unit = time.Second
	case d >= time.Second:
		unit = 100 * time.Millisecond
	}
	return FormatDuration(d.Round(unit))
}
