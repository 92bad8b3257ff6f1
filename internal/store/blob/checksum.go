package blob

import (
	"hash"
	"hash/crc32"
	"strconv"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// ChecksumHeader is the HTTP header that carries an object's checksum, in FormatChecksum's form.
const ChecksumHeader = "x-spillway-checksum"

const (
	checksumPrefix = "crc32c:"
	checksumDigits = 8
)

// CRC32C returns the Castagnoli checksum of data.
func CRC32C(data []byte) uint32 {
	// MakeTable returns a shared table for this polynomial, so the call does not allocate.
	return crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli))
}

// NewCRC32C returns a hash that computes the Castagnoli checksum of a stream.
func NewCRC32C() hash.Hash32 { return crc32.New(crc32.MakeTable(crc32.Castagnoli)) }

// FormatChecksum renders sum as "crc32c:" and 8 hexadecimal digits in lower case.
func FormatChecksum(sum uint32) string {
	digits := strconv.FormatUint(uint64(sum), 16)
	return checksumPrefix + "00000000"[len(digits):] + digits
}

// ParseChecksum parses the output of FormatChecksum. Any other input, including upper-case digits, is a KindInvalid
// error on field. Each checksum has exactly one text form, so the text can be signed or compared.
func ParseChecksum(field, text string) (uint32, error) {
	bad := queue.Invalid(field, nil, "must be crc32c: and 8 lower-case hexadecimal digits")
	if len(text) != len(checksumPrefix)+checksumDigits || text[:len(checksumPrefix)] != checksumPrefix {
		return 0, bad
	}
	sum, err := strconv.ParseUint(text[len(checksumPrefix):], 16, 32)
	if err != nil || FormatChecksum(uint32(sum)) != text {
		return 0, bad
	}
	return uint32(sum), nil
}

// CombineCRC32C returns the checksum of two byte strings one after the other, given their checksums and the length of
// the second. Appending n bytes multiplies the first checksum by x^(8n), modulo the CRC's polynomial.
func CombineCRC32C(first, second uint32, secondLen int64) uint32 {
	// In a CRC's reflected form, the highest bit is the coefficient of x^0.
	const x8 = 1 << (31 - 8)
	for power := uint32(x8); secondLen > 0; secondLen >>= 1 {
		if secondLen&1 != 0 {
			first = multiplyModCastagnoli(first, power)
		}
		power = multiplyModCastagnoli(power, power)
	}
	return first ^ second
}

func multiplyModCastagnoli(a, b uint32) (product uint32) {
	for ; a != 0; a <<= 1 {
		if a&(1<<31) != 0 {
			product ^= b
		}
		b = b>>1 ^ crc32.Castagnoli*(b&1)
	}
	return product
}
