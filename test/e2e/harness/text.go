package harness

import (
	"encoding/binary"
	"unicode/utf16"
)

// UTF16 encodes text in the given byte order. It adds no byte order mark.
func UTF16(order binary.AppendByteOrder, text string) string {
	var encoded []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		encoded = order.AppendUint16(encoded, unit)
	}
	return string(encoded)
}
