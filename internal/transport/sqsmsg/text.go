package sqsmsg

import (
	"encoding/binary"
	"unicode/utf8"
)

// IsText reports whether b has only characters that SQS allows, which are those of XML 1.0.
func IsText(b []byte) bool {
	const ones = 0x0101010101010101
	for len(b) > 0 {
		if len(b) >= 8 { // eight at once, if all are ASCII from the space on
			if w := binary.LittleEndian.Uint64(b); (w|(w-ones*' '))&(ones*0x80) == 0 {
				b = b[8:]
				continue
			}
		}
		r, n := utf8.DecodeRune(b)
		if r < ' ' && r != '\t' && r != '\n' && r != '\r' || r == 0xfffe || r == 0xffff || r == utf8.RuneError && n == 1 {
			return false
		}
		b = b[n:]
	}
	return true
}
