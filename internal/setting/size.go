package setting

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"idemproxy/internal/budget"
)

// Size is a number of bytes, written as plain digits or with a unit: B, KiB, MiB, or
// GiB (powers of 1024).
type Size int64

// Binary units of a Size.
const (
	KiB Size = 1 << 10
	MiB Size = 1 << 20
	GiB Size = 1 << 30
)

// sizeUnits lists the largest unit first, and "B" last so that "KiB" is not matched as "B".
var sizeUnits = []struct {
	suffix string
	bytes  Size
}{{"GiB", GiB}, {"MiB", MiB}, {"KiB", KiB}, {"B", 1}}

// UnmarshalText implements encoding.TextUnmarshaler. It rejects negative numbers, fractions,
// unknown units, and values that overflow int64.
func (s *Size) UnmarshalText(text []byte) error {
	digits, unit := string(text), Size(1)
	for _, u := range sizeUnits {
		if rest, ok := strings.CutSuffix(digits, u.suffix); ok {
			digits, unit = strings.TrimSpace(rest), u.bytes
			break
		}
	}
	n, err := strconv.ParseUint(digits, 10, 63)
	if err != nil || Size(n) > math.MaxInt64/unit {
		return fmt.Errorf("invalid size; use a whole number with an optional unit, as in 65536, 64KiB, 1MiB, or 2GiB")
	}
	*s = Size(n) * unit
	return nil
}

// OrMemoryShare returns s if s is positive, and otherwise a quarter of the container's memory, up
// to 256 MiB.
func (s Size) OrMemoryShare() Size {
	if s > 0 {
		return s
	}
	return Size(budget.Current().Default())
}

// MarshalText implements encoding.TextMarshaler using String.
func (s Size) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// String formats s in the largest unit that divides it evenly, such as 64KiB.
func (s Size) String() string {
	for _, u := range sizeUnits {
		if s != 0 && u.bytes > 1 && s%u.bytes == 0 {
			return fmt.Sprintf("%d%s", s/u.bytes, u.suffix)
		}
	}
	return strconv.FormatInt(int64(s), 10)
}
