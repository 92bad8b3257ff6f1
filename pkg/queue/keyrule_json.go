package queue

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"
	"unicode/utf8"
)

// jsonScanner finds one value in JSON text without decoding the rest, and stops reading after that value. It validates
// only as much as it must: a partition key only has to be the same for the same bytes.
//
// Its result determines a key's slot, so its behavior is part of the stored format and must not change. The Python and
// TypeScript SDKs have ports of it, which sdk/testdata/partition-keys.json checks.
type jsonScanner struct {
	b   []byte
	off int
	// depth is how many objects and arrays are open.
	depth int
}

// find returns the canonical bytes of the scalar at path, or nil if there is none.
func (s *jsonScanner) find(path []pathStep) []byte {
	for _, st := range path {
		if !s.enter(st) {
			return nil
		}
	}
	return s.scalar()
}

// peek skips white space and returns the next byte, or 0 at the end.
func (s *jsonScanner) peek() byte {
	for ; s.off < len(s.b); s.off++ {
		switch c := s.b[s.off]; c {
		case ' ', '\t', '\r', '\n':
		default:
			return c
		}
	}
	return 0
}

// accept consumes the next byte if it is c, and reports whether it was.
func (s *jsonScanner) accept(c byte) bool {
	if s.peek() != c {
		return false
	}
	s.off++
	return true
}

// enter moves to the element st of the next value.
func (s *jsonScanner) enter(st pathStep) bool {
	s.depth++
	if s.depth > MaxJSONDepth {
		return false
	}
	if st.isIndex {
		return s.enterArray(st.index)
	}
	return s.enterObject(st.name)
}

func (s *jsonScanner) enterArray(index int) bool {
	if !s.accept('[') || s.peek() == ']' {
		return false
	}
	for range index {
		if !s.skip() || !s.accept(',') {
			return false
		}
	}
	return true
}

func (s *jsonScanner) enterObject(name string) bool {
	if !s.accept('{') {
		return false
	}
	for {
		key, ok := s.quoted()
		if !ok || !s.accept(':') {
			return false
		}
		if text, ok := unquote(key); ok && string(text) == name {
			return true
		}
		if !s.skip() || !s.accept(',') {
			return false
		}
	}
}

// quoted returns the next string, with its quotes.
func (s *jsonScanner) quoted() ([]byte, bool) {
	if s.peek() != '"' {
		return nil, false
	}
	start := s.off
	for i := start + 1; i < len(s.b); i++ {
		switch s.b[i] {
		case '\\':
			i++
		case '"':
			s.off = i + 1
			return s.b[start:s.off], true
		}
	}
	return nil, false
}

// unquote decodes a quoted string, without an allocation if it has no escapes.
func unquote(quoted []byte) ([]byte, bool) {
	inner := quoted[1 : len(quoted)-1]
	if bytes.IndexByte(inner, '\\') < 0 {
		return inner, utf8.Valid(inner)
	}
	var text string
	if !utf8.Valid(quoted) || json.Unmarshal(quoted, &text) != nil {
		return nil, false
	}
	return []byte(text), true
}

// skip skips one value. It counts brackets of both kinds together, because the result does not matter for invalid JSON.
func (s *jsonScanner) skip() bool {
	open := 0
	for {
		switch c := s.peek(); c {
		case 0:
			return false
		case '"':
			if _, ok := s.quoted(); !ok {
				return false
			}
		case '{', '[':
			open++
			if s.depth+open > MaxJSONDepth {
				return false
			}
			s.off++
		case '}', ']':
			if open == 0 {
				return false
			}
			open--
			s.off++
		case ',', ':':
			if open == 0 {
				return false
			}
			s.off++
			continue
		default:
			s.literal()
		}
		if open == 0 {
			return true
		}
	}
}

// literal consumes a number, true, false or null, and returns its text.
func (s *jsonScanner) literal() []byte {
	start := s.off
	for ; s.off < len(s.b); s.off++ {
		if strings.IndexByte(" \t\r\n,:]}[{\"", s.b[s.off]) >= 0 {
			break
		}
	}
	return s.b[start:s.off]
}

// scalar returns the canonical bytes of the next value, if it is a string, number or boolean.
func (s *jsonScanner) scalar() []byte {
	switch c := s.peek(); {
	case c == '"':
		quoted, ok := s.quoted()
		if !ok {
			return nil
		}
		text, ok := unquote(quoted)
		if !ok {
			return nil
		}
		return bytes.Clone(text)
	case c == 't', c == 'f':
		if w := s.literal(); string(w) == "true" || string(w) == "false" {
			return bytes.Clone(w)
		}
	case c == '-', c >= '0' && c <= '9':
		return number(s.literal())
	}
	return nil
}

// number returns the shortest decimal form of a number. Integers keep their text, so that large ids that a 64-bit float
// cannot represent stay distinct.
func number(text []byte) []byte {
	if !json.Valid(text) {
		return nil
	}
	if !bytes.ContainsAny(text, ".eE") {
		if string(text) == "-0" {
			return []byte("0")
		}
		return bytes.Clone(text)
	}
	f, err := strconv.ParseFloat(string(text), 64)
	switch {
	case err != nil:
		return bytes.Clone(text) // out of range
	case f == 0:
		return []byte("0")
	}
	return strconv.AppendFloat(nil, f, 'f', -1, 64)
}
