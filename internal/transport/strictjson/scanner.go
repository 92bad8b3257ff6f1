package strictjson

import (
	"bytes"
	"encoding/binary"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// scanner reads JSON text and keeps track of the path.
type scanner struct {
	data   []byte
	pos    int
	limits Limits
	path   []pathElement
}

// pathElement is an array index or, if index is negative, a field name.
type pathElement struct {
	name  []byte
	index int
}

// maxShownBytes bounds the length of a field name in an error.
const maxShownBytes = 128

// field formats the current path.
func (s *scanner) field() string {
	if len(s.path) == 0 {
		return "request"
	}
	var b strings.Builder
	for i, p := range s.path {
		switch {
		case p.index >= 0:
			b.WriteString("[" + strconv.Itoa(p.index) + "]")
		case i > 0:
			b.WriteString(".")
			fallthrough
		default:
			b.WriteString(truncateName(string(p.name)))
		}
	}
	return b.String()
}

func truncateName(name string) string {
	if len(name) > maxShownBytes {
		return strings.ToValidUTF8(name[:maxShownBytes], "") + "…"
	}
	return name
}

func (s *scanner) syntaxError(what string) error {
	return queue.Invalid("request", nil, "invalid JSON at byte %d: %s", s.pos, what)
}

// mismatch returns the error for a value of the wrong type.
func (s *scanner) mismatch(want string) error {
	if s.pos >= len(s.data) {
		return s.syntaxError("unexpected end of input")
	}
	return queue.Invalid(s.field(), nil, "must be %s", want)
}

func (s *scanner) skipSpace() {
	for s.pos < len(s.data) {
		switch s.data[s.pos] {
		case ' ', '\t', '\n', '\r':
			s.pos++
		default:
			return
		}
	}
}

// consume skips c and the white space around it, and reports whether c was there.
func (s *scanner) consume(c byte) bool {
	s.skipSpace()
	if s.pos >= len(s.data) || s.data[s.pos] != c {
		return false
	}
	s.pos++
	s.skipSpace()
	return true
}

func (s *scanner) literal(word string) bool {
	if !bytes.HasPrefix(s.data[s.pos:], []byte(word)) {
		return false
	}
	s.pos += len(word)
	return true
}

// nested calls do one level deeper.
func (s *scanner) nested(p pathElement, do func() error) error {
	if len(s.path) >= s.limits.Depth {
		return queue.Invalid("request", s.limits.Depth, "is nested deeper than %d", s.limits.Depth)
	}
	s.path = append(s.path, p)
	if err := do(); err != nil {
		return err
	}
	s.path = s.path[:len(s.path)-1]
	return nil
}

func (s *scanner) tooMany() error {
	return queue.Invalid(s.field(), s.limits.Items, "has more than %d entries", s.limits.Items)
}

// object reads an object. It calls each to read every value; each must not retain the name.
func (s *scanner) object(each func(name []byte) error) error {
	return s.entries("an object", '{', '}', func(int) error {
		if s.pos >= len(s.data) || s.data[s.pos] != '"' {
			return s.syntaxError("a field name is expected")
		}
		name, _, err := s.stringBytes()
		if err != nil {
			return err
		}
		if !s.consume(':') {
			return s.syntaxError("a colon is expected")
		}
		return s.nested(pathElement{name, -1}, func() error { return each(name) })
	})
}

// array reads an array. It calls each to read every value.
func (s *scanner) array(each func() error) error {
	return s.entries("an array", '[', ']', func(n int) error { return s.nested(pathElement{index: n}, each) })
}

// entries reads the delimiters of an object or array. It calls readEntry with the index of every entry.
func (s *scanner) entries(what string, open, end byte, readEntry func(n int) error) error {
	if !s.consume(open) {
		return s.mismatch(what)
	}
	if s.consume(end) {
		return nil
	}
	for n := 0; ; n++ {
		if n == s.limits.Items {
			return s.tooMany()
		}
		if err := readEntry(n); err != nil {
			return err
		}
		if s.consume(',') {
			if s.pos < len(s.data) && s.data[s.pos] == end {
				return s.syntaxError("a comma before " + string(end))
			}
			continue
		}
		if !s.consume(end) {
			return s.syntaxError("a comma or " + string(end) + " is expected")
		}
		return nil
	}
}

// skip validates any value and skips it.
func (s *scanner) skip() error {
	if s.pos >= len(s.data) {
		return s.syntaxError("unexpected end of input")
	}
	switch s.data[s.pos] {
	case '{':
		seen := make(map[string]struct{})
		return s.object(func(name []byte) error {
			if _, duplicate := seen[string(name)]; duplicate {
				return queue.Invalid(s.field(), nil, "is given more than once")
			}
			seen[string(name)] = struct{}{}
			return s.skip()
		})
	case '[':
		return s.array(s.skip)
	case '"':
		_, _, err := s.stringBytes()
		return err
	}
	if s.literal("true") || s.literal("false") || s.literal("null") {
		return nil
	}
	_, _, err := s.numberText()
	return err
}

// numberText reads a number. whole reports that it has neither a fraction nor an exponent.
func (s *scanner) numberText() (text string, whole bool, err error) {
	start := s.pos
	s.acceptAny("-")
	digits := s.digits()
	ok := digits == 1 || digits > 1 && s.data[s.pos-digits] != '0'
	whole = true
	if ok && s.acceptAny(".") {
		whole, ok = false, s.digits() > 0
	}
	if ok && s.acceptAny("eE") {
		s.acceptAny("+-")
		whole, ok = false, s.digits() > 0
	}
	if !ok {
		s.pos = start
		return "", false, s.mismatch("a number")
	}
	return string(s.data[start:s.pos]), whole, nil
}

func (s *scanner) acceptAny(of string) bool {
	if s.pos < len(s.data) && strings.IndexByte(of, s.data[s.pos]) >= 0 {
		s.pos++
		return true
	}
	return false
}

func (s *scanner) digits() int {
	start := s.pos
	for s.pos < len(s.data) && s.data[s.pos] >= '0' && s.data[s.pos] <= '9' {
		s.pos++
	}
	return s.pos - start
}

// text reads a string.
func (s *scanner) text() (string, error) {
	b, _, err := s.stringBytes()
	return string(b), err
}

// stringBytes reads a string. The result aliases the input unless copied is true.
func (s *scanner) stringBytes() (b []byte, copied bool, err error) {
	if s.pos >= len(s.data) || s.data[s.pos] != '"' {
		return nil, false, s.mismatch("a string")
	}
	start := s.pos + 1
	end := start + PlainPrefixLen(s.data[start:])
	if end < len(s.data) && s.data[end] == '\\' {
		b, err = s.unescape(start, end)
		return b, true, err
	}
	b, err = s.closeString(s.data[start:end], end)
	return b, false, err
}

// PlainPrefixLen returns the length of the longest prefix of b without quotes, backslashes and control characters.
func PlainPrefixLen(b []byte) int {
	const ones = 0x0101010101010101
	i := 0
	for ; i+8 <= len(b); i += 8 { // eight bytes at once: only a matching byte starts a borrow
		w := binary.LittleEndian.Uint64(b[i:])
		if ((w-ones*' ')|((w^ones*'"')-ones)|((w^ones*'\\')-ones))&^w&(ones*0x80) != 0 {
			break
		}
	}
	for ; i < len(b); i++ {
		if c := b[i]; c < ' ' || c == '"' || c == '\\' {
			return i
		}
	}
	return len(b)
}

// closeString skips the closing quote, which must be at end, and validates the string.
func (s *scanner) closeString(b []byte, end int) ([]byte, error) {
	s.pos = end
	switch {
	case end >= len(s.data):
		return nil, s.syntaxError("unterminated string")
	case s.data[end] != '"':
		return nil, s.syntaxError("unescaped control character in a string")
	}
	s.pos++
	if !utf8.Valid(b) {
		return nil, queue.Invalid(s.field(), nil, "is not valid UTF-8; send binary data as base64")
	}
	return b, nil
}

// unescape reads a string that starts at start and has its first escape sequence at i.
func (s *scanner) unescape(start, i int) ([]byte, error) {
	buf := append(make([]byte, 0, lengthBound(s.data[start:])), s.data[start:i]...)
	for i < len(s.data) && s.data[i] == '\\' {
		s.pos = i
		r, n := s.escape(s.data[i+1:])
		if n == 0 {
			return nil, s.syntaxError("invalid escape sequence or unpaired surrogate in a string")
		}
		buf = utf8.AppendRune(buf, r)
		i += 1 + n
		run := PlainPrefixLen(s.data[i:])
		buf = append(buf, s.data[i:i+run]...)
		i += run
	}
	return s.closeString(buf, i)
}

// lengthBound returns an upper bound for the decoded length of the string at the start of b. No escape sequence is
// shorter than the character that it encodes.
func lengthBound(b []byte) int {
	for at := 0; ; {
		quote := bytes.IndexByte(b[at:], '"')
		if quote < 0 {
			return 0 // unterminated, and will be rejected
		}
		at += quote
		slashes := 0
		for slashes < at && b[at-1-slashes] == '\\' {
			slashes++
		}
		if slashes%2 == 0 {
			return at
		}
		at++
	}
}

// escape decodes the sequence after a backslash. It returns the sequence's length, or 0 if it is invalid.
func (s *scanner) escape(b []byte) (r rune, n int) {
	if len(b) == 0 {
		return 0, 0
	}
	const from, to = `"\/bfnrt`, "\"\\/\b\f\n\r\t"
	if i := strings.IndexByte(from, b[0]); i >= 0 {
		return rune(to[i]), 1
	}
	r, ok := unicodeEscape(b)
	if !ok {
		return 0, 0
	}
	if !utf16.IsSurrogate(r) {
		return r, 5
	}
	if len(b) < 6 || b[5] != '\\' {
		return 0, 0
	}
	low, ok := unicodeEscape(b[6:])
	r = utf16.DecodeRune(r, low)
	if !ok || r == utf8.RuneError {
		return 0, 0
	}
	return r, 11
}

// unicodeEscape reads "u" and four hexadecimal digits.
func unicodeEscape(b []byte) (rune, bool) {
	if len(b) < 5 || b[0] != 'u' {
		return 0, false
	}
	var r rune
	for _, c := range b[1:5] {
		digit := strings.IndexByte("0123456789abcdef", c|0x20)
		if c < '0' || digit < 0 {
			return 0, false
		}
		r = r<<4 | rune(digit)
	}
	return r, true
}
