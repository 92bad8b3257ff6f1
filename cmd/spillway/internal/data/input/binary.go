package input

import (
	"bufio"
	"bytes"
	"errors"
	"net/http"
	"slices"
	"strings"
)

const (
	// sampleBytes is how much of the input decides whether it is binary.
	sampleBytes = 8 << 10
	// textControls are the control characters that text has although http.DetectContentType takes them for binary: the field
	// separators of FIX, Hive and ASCII, the codes of terminals, the shifts of ISO 2022, and the end of a DOS file.
	textControls = "\x01\x02\x03\x1c\x1d\x1e\x1f\a\b\v\x0e\x0f\x1a"
)

var errBinary = errors.New("looks like binary data, so nothing was sent: --format raw sends it as one message " +
	"(add --by-reference if it is large), and --format lines splits it at every newline; " +
	"if it is UTF-16, use --encoding utf-16le or utf-16be")

// rejectBinary returns an error if the input starts with binary data, which splitting into lines would destroy.
func rejectBinary(r *bufio.Reader, readAhead bool) error {
	head, complete := peekSample(r, readAhead)
	if complete && !bytes.Contains(head, []byte("\n")) && !bytes.HasSuffix(head, []byte("\r")) {
		return nil // it becomes one unchanged message
	}
	if isBinary(head) {
		return errBinary
	}
	return nil
}

func isBinary(head []byte) bool {
	sample := slices.DeleteFunc(bytes.Clone(head), func(c byte) bool { return strings.IndexByte(textControls, c) >= 0 })
	switch http.DetectContentType(sample) {
	case "application/octet-stream", "application/pdf", "image/jpeg":
		return true
	}
	// Other signatures prove nothing, because text can begin with "BM" or "ID3". Real files of those types have NULs.
	return slices.Contains(head, 0)
}

// rejectLeadingNUL returns an error if one of the first two bytes is NUL, as in UTF-16 or UTF-32 without a byte order mark. Otherwise
// each record would be rejected separately.
func rejectLeadingNUL(r *bufio.Reader) error {
	_, _ = r.Peek(1) // the next read returns the error again
	if head, _ := r.Peek(min(r.Buffered(), 2)); slices.Contains(head, 0) {
		return errNUL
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
