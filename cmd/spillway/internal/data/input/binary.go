package input

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"
	"unicode/utf8"
)

const (
	// sampleBytes is how much of the input decides whether it is binary.
	sampleBytes = 8 << 10
	// minControlPercent is the share of control bytes from which they no longer count as stray. Random data has 7%.
	minControlPercent = 2
	// minUTF16Percent is the share of isolated NULs that indicates UTF-16, in which ASCII text has 50%.
	minUTF16Percent = 45
)

var (
	errBinary = errors.New("looks like binary data, so nothing was sent: --format raw sends it as one message " +
		"(add --by-reference if it is large), and --format lines splits it at every newline")
	errUnmarkedUTF16 = errors.New("looks like UTF-16 without a byte order mark, so nothing was sent: " +
		"use --encoding utf-16le or utf-16be, or --format raw to send it as one message")
)

// rejectBinary returns an error if the input starts with binary data, which splitting into lines would destroy.
func rejectBinary(r *bufio.Reader, readAhead bool) error {
	head, complete := peekSample(r, readAhead)
	if complete && !bytes.Contains(head, []byte("\n")) && !bytes.HasSuffix(head, []byte("\r")) {
		return nil // it becomes one unchanged message
	}
	// A run counts once, because a crash or a rotation can leave a block of NULs in a log.
	compact := slices.Compact(bytes.Clone(head))
	controls, distinct := countControls(compact)
	varied := distinct >= 3 || distinct == 2 && !utf8.Valid(head)
	nuls := bytes.Count(compact, []byte{0})
	switch {
	case hasBinarySignature(head), varied && 100*controls >= minControlPercent*len(compact), controls > 0 && isProtobuf(head):
		return errBinary
	case nuls > 2 && 100*nuls >= minUTF16Percent*len(compact):
		return errUnmarkedUTF16
	}
	return nil
}

// peekSample returns the start of the input, and whether nothing follows it. Without readAhead, it returns what has
// arrived together with the first record, so that it never delays that record.
func peekSample(r *bufio.Reader, readAhead bool) (head []byte, complete bool) {
	for {
		_, err := r.Peek(len(head) + 1) // the next read returns the error again
		head, _ = r.Peek(min(r.Buffered(), sampleBytes))
		if err != nil || len(head) == sampleBytes || !readAhead && bytes.Contains(bytes.TrimLeft(head, "\r\n"), []byte("\n")) {
			return head, err != nil
		}
	}
}

// countControls counts the control bytes that are unusual in text, and their distinct values. White space, terminal
// codes, the shifts of ISO 2022 and the ASCII separators are usual. So is any byte above ASCII, in a legacy encoding.
func countControls(data []byte) (total, distinct int) {
	const delimiters = 1<<1 | 1<<2 | 1<<3 // FIX, Hive and serial devices put these bytes between fields
	var seen uint32
	for _, c := range data {
		if c < '\a' || c >= 0x10 && c <= 0x1a {
			total++
			seen |= 1 << c
		}
	}
	return total, bits.OnesCount32(seen &^ delimiters)
}

// hasBinarySignature recognizes the formats whose start may consist mostly of text or padding.
func hasBinarySignature(head []byte) bool {
	const tarMagicOffset = 257
	at := func(offset int, signatures ...string) bool {
		rest := head[min(offset, len(head)):]
		return slices.ContainsFunc(signatures, func(s string) bool { return bytes.HasPrefix(rest, []byte(s)) })
	}
	return at(0, "%PDF-", "\x89PNG", "\xff\xd8\xff", "ID3\x03\x00", "ID3\x04\x00", "SQLite format 3\x00") ||
		at(0, "\x00") && at(4, "ftyp") || // MP4, QuickTime and HEIF
		at(tarMagicOffset, "ustar\x00", "ustar  \x00")
}

// isProtobuf reports whether a sample parses as Protocol Buffers, with its fields in order. That format has no signature,
// and few control bytes if it holds mostly strings.
func isProtobuf(head []byte) bool {
	const varint, fixed64, delimited, fixed32 = 0, 1, 2, 5
	// Text can parse by chance, so the first tag must be neither a printable character nor a tab.
	if head[0] >= ' ' || head[0] == '\t' {
		return false
	}
	previous := uint64(1)
	for rest, fields := head, 0; len(rest) > 0; fields++ {
		tag, n := binary.Uvarint(rest)
		if n <= 0 || tag>>3 < previous {
			return false
		}
		previous = tag >> 3
		rest = rest[n:]
		value, n := binary.Uvarint(rest)
		size := max(n, 1)
		switch tag & 7 {
		case varint:
		case fixed64:
			size = 8
		case delimited:
			size += int(min(value, sampleBytes))
		case fixed32:
			size = 4
		default:
			return false
		}
		if size > len(rest) {
			return len(head) == sampleBytes && (fields >= 3 || head[0] != '\n' && head[0] != '\r') // the sample ends within a field
		}
		rest = rest[size:]
	}
	return true
}
