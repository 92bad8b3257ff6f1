package input

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
)

// stanzaReader reads the Debian control file format (deb822(5)), as printed by `apt-cache dumpavail`. The body is the
// unmodified stanza, with "\n" between lines and no trailing newline.
type stanzaReader struct {
	src *lineReader
	// names lists the fields that may supply the key, in lower case and in order of preference.
	names []string
	body  []byte
	first []byte // the name of the first field
	// held is a line that was read ahead and starts the next stanza. Fields are unique within a stanza, so a repeat of
	// the first field starts a new one. `spillway consume` prints stanzas that way, without blank lines.
	held    []byte
	heldErr error // the error of the held line
}

func newDeb822(src *lineReader, o Options) (Reader, error) {
	s := &stanzaReader{src: src}
	if o.Key == "" {
		return s, nil
	}
	for name := range strings.SplitSeq(o.Key, "|") {
		name = strings.TrimSpace(name)
		if !validFieldName([]byte(name)) {
			return nil, fmt.Errorf("--key: %q is not a field name; specify one, or several as in 'Source|Package'", name)
		}
		s.names = append(s.names, strings.ToLower(name))
	}
	return s, nil
}

// validFieldName reports whether name is printable ASCII without a colon and does not start with # or - (deb822(5)).
func validFieldName(name []byte) bool {
	if len(name) == 0 || name[0] == '#' || name[0] == '-' {
		return false
	}
	for _, c := range name {
		if c <= ' ' || c > '~' || c == ':' {
			return false
		}
	}
	return true
}

// Next implements Reader.
func (s *stanzaReader) Next(rec *Record) error {
	s.body, s.first = s.body[:0], s.first[:0]
	var key []byte // the value of the most preferred key field so far
	var bad *BadRecord
	rank, start := len(s.names), 0
	for {
		line, lineErr, err := s.next()
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		name, value, invalid := splitField(line, len(s.first) == 0)
		again := len(name) > 0 && bytes.EqualFold(name, s.first)
		if again {
			s.held, s.heldErr = line, lineErr
		}
		if err != nil || again || lineErr == nil && len(bytes.TrimSpace(line)) == 0 {
			switch {
			case bad != nil:
				return bad
			case len(s.first) > 0:
				*rec = Record{Body: s.body, Key: key, Line: start}
				return nil
			case err != nil:
				return err
			}
			s.body = s.body[:0] // comments alone do not form a stanza
			continue
		}
		if len(s.body) == 0 {
			start = s.src.line
		} else {
			s.body = append(s.body, '\n')
		}
		if lineErr = cmp.Or(lineErr, invalid); lineErr != nil && bad == nil {
			bad = &BadRecord{Line: s.src.line, Err: lineErr}
		}
		s.body = append(s.body, line...)
		if len(s.body) > s.src.limit {
			s.body = s.body[:1]
			bad = cmp.Or(bad, &BadRecord{Line: start, Err: tooLong(s.src.limit)})
		}
		if len(s.first) == 0 {
			s.first = append(s.first, name...)
		}
		if r := s.rank(name); r < rank && len(value) > 0 {
			rank, key = r, bytes.Clone(value)
		}
	}
}

func (s *stanzaReader) next() (line []byte, bad, err error) {
	line, s.held = s.held, nil
	if line != nil {
		return line, s.heldErr, nil
	}
	return s.src.next()
}

// splitField returns the name and value of a line that starts a field. The name is empty for a continuation line or a
// comment.
func splitField(line []byte, first bool) (name, value []byte, err error) {
	switch {
	case len(line) == 0, line[0] == '#':
		return nil, nil, nil
	case line[0] == ' ', line[0] == '\t':
		if first {
			return nil, nil, errors.New("a stanza starts with a continuation line: it has no field to continue")
		}
		return nil, nil, nil
	}
	name, value, ok := bytes.Cut(line, []byte(":"))
	if !ok || !validFieldName(name) {
		return nil, nil, errors.New(`is neither "Field: value" nor a continuation that starts with a space`)
	}
	value = bytes.TrimSpace(value)
	if strings.EqualFold(string(name), "Source") {
		// In "Source: gcc-12 (12.2.0-14)" the version appears only if it differs from the package's. Keeping it would
		// give packages of the same source different keys.
		if at := bytes.Index(value, []byte(" (")); at > 0 {
			value = value[:at]
		}
	}
	return name, value, nil
}

func (s *stanzaReader) rank(name []byte) int {
	for i, want := range s.names {
		if len(name) == len(want) && strings.EqualFold(string(name), want) {
			return i
		}
	}
	return len(s.names)
}
