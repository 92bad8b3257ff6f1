package input

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
)

// stanzas reads the format of Debian's control files (deb822(5)), as printed by `apt-cache dumpavail`.
// The body is the stanza as it stands, with "\n" between its lines and none at the end.
type stanzas struct {
	src *lineReader
	// names of the fields that may give the key, in lower case, best first.
	names []string
	body  []byte
	first []byte // the name of the first field
	// held is a line that was read, but begins the next stanza. No stanza has a field twice, so a second first one does, as
	// in stanzas that `spillway consume` has printed.
	held  []byte
	wrong error // with that line
}

func newDeb822(src *lineReader, o Options) (Reader, error) {
	s := &stanzas{src: src}
	if o.Key == "" {
		return s, nil
	}
	for name := range strings.SplitSeq(o.Key, "|") {
		name = strings.TrimSpace(name)
		if !validFieldName([]byte(name)) {
			return nil, fmt.Errorf("--key: %q is not a field name; give one, or several as in 'Source|Package'", name)
		}
		s.names = append(s.names, strings.ToLower(name))
	}
	return s, nil
}

// validFieldName: printable ASCII without colon, not starting with # or - (deb822(5)).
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
func (s *stanzas) Next(rec *Record) error {
	s.body, s.first = s.body[:0], s.first[:0]
	var key []byte // the value of the best field for it
	var bad *BadRecord
	rank, start := len(s.names), 0
	for {
		line, wrong, err := s.next()
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		name, value, invalid := splitField(line, len(s.first) == 0)
		again := len(name) > 0 && bytes.EqualFold(name, s.first)
		if again {
			s.held, s.wrong = line, wrong
		}
		if err != nil || again || wrong == nil && len(bytes.TrimSpace(line)) == 0 {
			switch {
			case bad != nil:
				return bad
			case len(s.first) > 0:
				*rec = Record{Body: s.body, Key: key, Line: start}
				return nil
			case err != nil:
				return err
			}
			s.body = s.body[:0] // comments by themselves are no stanza
			continue
		}
		if len(s.body) == 0 {
			start = s.src.line
		} else {
			s.body = append(s.body, '\n')
		}
		if wrong = cmp.Or(wrong, invalid); wrong != nil && bad == nil {
			bad = &BadRecord{Line: s.src.line, Err: wrong}
		}
		if s.body = append(s.body, line...); len(s.body) > s.src.limit {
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

func (s *stanzas) next() (line []byte, bad, err error) {
	if line, s.held = s.held, nil; line != nil {
		return line, s.wrong, nil
	}
	return s.src.next()
}

// splitField gives name and value of a line that starts a field; an empty name for one that goes on
// with the field before it, or is a comment.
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
		// "Source: gcc-12 (12.2.0-14)": the version is there only where it differs from the
		// package's, and would part the packages of one source.
		if at := bytes.Index(value, []byte(" (")); at > 0 {
			value = value[:at]
		}
	}
	return name, value, nil
}

func (s *stanzas) rank(name []byte) int {
	for i, want := range s.names {
		if len(name) == len(want) && strings.EqualFold(string(name), want) {
			return i
		}
	}
	return len(s.names)
}
