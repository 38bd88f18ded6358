package policy

import "strings"

// isRandom reports whether k has a form that only a random generator produces: a UUID of version 4
// or 7 after any prefix, a ULID, or the result of Go's rand.Text. Other keys that look random, such
// as 32 hexadecimal digits, may be hashes of the request.
func (k Key) isRandom() bool {
	return endsInRandomUUID(string(k)) || isULID(string(k)) || isRandText(string(k))
}

// endsInRandomUUID reports whether s ends in a UUID of version 4 or 7 (RFC 9562).
func endsInRandomUUID(s string) bool {
	const layout = "xxxxxxxx-xxxx-Vxxx-Nxxx-xxxxxxxxxxxx"
	if len(s) < len(layout) {
		return false
	}
	s = s[len(s)-len(layout):]
	for i := range len(layout) {
		allowed := "-"
		switch layout[i] {
		case 'x':
			allowed = "0123456789abcdefABCDEF"
		case 'V':
			allowed = "47"
		case 'N':
			allowed = "89abAB"
		}
		if strings.IndexByte(allowed, s[i]) < 0 {
			return false
		}
	}
	return true
}

// isULID reports whether s is a ULID from the years 2015 to 2039. The limits on its timestamp rule
// out a number that is padded with zeros.
func isULID(s string) bool {
	return len(s) == 26 && s >= "01A" && s < "02" && consistsOf(s, "0123456789ABCDEFGHJKMNPQRSTVWXYZ")
}

func isRandText(s string) bool {
	return len(s) == 26 && consistsOf(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567")
}

func consistsOf(s, alphabet string) bool { return strings.TrimLeft(s, alphabet) == "" }
