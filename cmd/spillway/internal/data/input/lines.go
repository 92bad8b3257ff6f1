package input

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// lineReader reads lines of any length and keeps at most limit bytes of each.
type lineReader struct {
	src   *text
	limit int
	// binary is set if lines may contain arbitrary bytes, and onlyLF if a CR alone does not end them.
	binary, onlyLF bool
	buf            []byte
	// line is the 1-based number of the last line read. before is the line ending that preceded it.
	line   int
	before string
	// cr is set if the last line ended with a CR, which may be the first half of a CRLF.
	cr bool
	// unterminated is set if the last line reached the end of the input without a line ending.
	unterminated bool
}

// endsLinesWithCR reports whether r has a CR but no LF, as far as its buffer can tell. It waits no longer for a pipe
// than a reader of the first line would.
func endsLinesWithCR(r *bufio.Reader) bool {
	for searched := 0; ; {
		_, err := r.Peek(searched + 1)
		head, _ := r.Peek(r.Buffered())
		if bytes.IndexByte(head[searched:], '\n') >= 0 {
			return false
		}
		if err != nil {
			return bytes.IndexByte(bytes.TrimSuffix(head, []byte("\r")), '\r') >= 0
		}
		searched = len(head)
	}
}

// longLine is the number of bytes searched for a line ending at a time. Longer lines are assembled in a buffer.
const longLine = 4 << 10

// next returns the next line without its line ending, truncated if it is too long. bad is non-nil if the line is
// unusable. The slice is valid until the next call.
func (l *lineReader) next() (line []byte, bad, err error) {
	l.before = "\n"
	if l.cr {
		l.before = "\r"
		if hasPrefix(l.src.Reader, "\n") {
			l.before = "\r\n"
			_, _ = l.src.Discard(1)
		}
	}
	l.cr = false
	l.buf = l.buf[:0]
	for first := true; ; first = false {
		if _, err := l.src.Peek(1); err != nil && (first || !errors.Is(err, io.EOF)) {
			return nil, nil, err
		}
		part, _ := l.src.Peek(min(l.src.Buffered(), longLine))
		line, ended := l.cut(part)
		_, _ = l.src.Discard(len(line) + len(ended)) // cannot fail: the bytes are buffered
		if len(ended) == 0 && len(part) > 0 || !first {
			if len(l.buf) <= l.limit {
				l.buf = append(l.buf, line...)
			}
			line = l.buf
		}
		if len(ended) > 0 || len(part) == 0 {
			l.line++
			l.unterminated = len(ended) == 0
			return l.check(line)
		}
	}
}

// cut returns the bytes of part that belong to the current line, and the line ending if part contains it.
func (l *lineReader) cut(part []byte) (line, end []byte) {
	at := bytes.IndexByte(part, '\n')
	if at < 0 {
		at = len(part)
	}
	if !l.onlyLF {
		if cr := bytes.IndexByte(part[:at], '\r'); cr >= 0 {
			at, l.cr = cr, true
		}
	}
	return part[:at], part[at:min(at+1, len(part))]
}

func (l *lineReader) check(line []byte) ([]byte, error, error) {
	if l.binary {
		line = bytes.TrimSuffix(line, []byte("\r"))
	}
	switch {
	case len(line) > l.limit:
		return line, tooLong(l.limit), nil
	case l.binary:
		return line, nil, nil
	}
	return line, l.src.check(line), nil
}

// lines reads one record per line. If json is set, each line must be a JSON value.
type lines struct {
	src  *lineReader
	json bool
	rule queue.KeyRule // extracts the key from JSON
	rest *jsonReader   // takes over at the first value that spans several lines
}

// Next implements Reader.
func (r *lines) Next(rec *Record) error {
	for r.rest == nil {
		line, bad, err := r.src.next()
		if err != nil {
			return err
		}
		if r.json {
			line = bytes.TrimSpace(line)
		}
		if bad == nil && len(bytes.TrimSpace(line)) == 0 {
			continue
		}
		if bad == nil && r.json && continues(line) {
			end := "\n"
			if r.src.cr {
				end = "\r" // an LF may follow
			}
			again := io.MultiReader(strings.NewReader(string(line)+end), r.src.src)
			rest := *r.src.src
			rest.Reader = bufio.NewReaderSize(again, readBuffer)
			r.rest = &jsonReader{src: &rest, limit: r.src.limit, rule: r.rule, line: r.src.line}
			break
		}
		if bad == nil && r.json {
			line, bad = validJSON(line)
		}
		if bad != nil {
			return &BadRecord{Line: r.src.line, Err: bad}
		}
		*rec = Record{Body: line, Line: r.src.line}
		if r.json {
			rec.Key, _ = r.rule.Key(line, nil)
		}
		return nil
	}
	return r.rest.Next(rec)
}
