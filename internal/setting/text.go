package setting

import (
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ToUTF8 removes a byte order mark, and converts the UTF-16 that Windows PowerShell writes. It
// leaves data without such a mark as it is.
func ToUTF8(data []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data) // invalid UTF-16 is replaced
	return text
}

// ReadText reads a file that a person may have saved, and applies ToUTF8.
func ReadText(file string) ([]byte, error) {
	data, err := os.ReadFile(file)
	return ToUTF8(data), err
}
