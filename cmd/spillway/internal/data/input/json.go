package input

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/spillway-mq/spillway/internal/engine/topics"
)

// keyOfJSON reads Options.Key for the formats with JSON.
func keyOfJSON(key string) (topics.Rule, error) {
	rule, err := topics.ParseRule("--key", key)
	if err == nil && key != "" && !rule.NeedsBody() {
		err = errors.New(`--key must be a path into the JSON, as in $.customer.id`)
	}
	return rule, err
}

// parseJSON says what is wrong with a text that is not one JSON value.
func parseJSON(text []byte) error {
	if json.Valid(text) {
		return nil
	}
	var v json.RawMessage
	err := json.Unmarshal(text, &v)
	var syntax *json.SyntaxError
	if errors.As(err, &syntax) {
		return fmt.Errorf("is not one JSON value: %w, at byte %d", err, syntax.Offset)
	}
	return errors.New("is not one JSON value")
}

// validJSON returns a text that is one JSON value. It removes trailing commas, which have only one meaning: behind a line that was
// cut from an array, and before a closing bracket. The error is about the text as it was.
func validJSON(text []byte) ([]byte, error) {
	err := parseJSON(text)
	if err == nil {
		return text, nil
	}
	if mended := dropTrailingCommas(text); json.Valid(mended) {
		return mended, nil
	}
	return nil, err
}

func dropTrailingCommas(text []byte) []byte {
	out := make([]byte, 0, len(text))
	quoted, escaped := false, false
	for i, c := range text {
		switch {
		case escaped:
			escaped = false
		case quoted:
			escaped, quoted = c == '\\', c != '"'
		case c == '"':
			quoted = true
		case c == ',':
			if next := bytes.TrimLeft(text[i+1:], " \t\r\n"); len(next) == 0 || next[0] == '}' || next[0] == ']' {
				continue
			}
		}
		out = append(out, c)
	}
	return bytes.TrimSpace(out)
}

// continues reports whether a line begins a JSON value that goes on in the next one, as `jq .` prints it.
func continues(line []byte) bool {
	line = bytes.TrimSpace(line)
	return len(line) > 0 && bytes.IndexByte([]byte("{[,"), line[len(line)-1]) >= 0 &&
		errors.Is(json.NewDecoder(bytes.NewReader(line)).Decode(new(json.RawMessage)), io.ErrUnexpectedEOF)
}

// jsonValues reads JSON values in any layout. Of an array at the top each element is one.
type jsonValues struct {
	src   *text
	limit int
	rule  topics.Rule
	// line is that of the byte read last, array the one on which the array began, 0 outside.
	line, array int
	newline     bool   // was read last
	open        []byte // brackets
	text        []byte
	compact     bytes.Buffer
}

func (r *jsonValues) read() (byte, error) {
	c, err := r.src.ReadByte()
	if err == nil {
		if r.newline {
			r.line++
		}
		r.newline = c == '\n'
	}
	return c, err
}

// Next implements Reader.
func (r *jsonValues) Next(rec *Record) error {
	c, err := r.begin()
	if errors.Is(err, io.EOF) && r.array > 0 {
		err = &BadRecord{Line: r.array, Err: errors.New("the array that begins here has no end; is the input cut off?"), Incomplete: true}
		r.array = 0
	}
	if err != nil {
		return err
	}
	start := r.line
	size, err := r.value(c)
	switch {
	case errors.Is(err, io.EOF):
		return incomplete(unread(start, r.line, "the JSON value that begins here has no end"))
	case err != nil:
		return err
	case size > r.limit:
		return &BadRecord{Line: start, Err: tooLong(r.limit)}
	}
	var valid []byte
	if err = r.src.check(r.text); err == nil {
		valid, err = validJSON(r.text)
	}
	if err != nil {
		return &BadRecord{Line: start, Err: err}
	}
	r.compact.Reset()
	if err := json.Compact(&r.compact, valid); err != nil {
		return err
	}
	*rec = Record{Body: r.compact.Bytes(), Line: start}
	rec.Key, _ = r.rule.Key(rec.Body, nil)
	return nil
}

// begin skips what is between values, and gives the first byte of the next.
func (r *jsonValues) begin() (byte, error) {
	for {
		c, err := r.read()
		switch {
		case err != nil:
			return 0, err
		case c == ' ', c == '\t', c == '\r', c == '\n', c == ',':
		case c == '[' && r.array == 0:
			r.array = r.line
		case c == ']' && r.array > 0:
			r.array = 0
		default:
			return c, nil
		}
	}
}

// value reads the rest of a value that begins with c into text, up to the limit, and gives its size. Whether it is
// valid shows later: here only its brackets and quotes matter.
func (r *jsonValues) value(c byte) (size int, err error) {
	r.text, r.open = r.text[:0], r.open[:0]
	quoted, escaped := false, false
	for last := byte(0); ; c, err = r.read() {
		if err != nil {
			if errors.Is(err, io.EOF) && len(r.open) == 0 && !quoted {
				err = nil // a number or word ends with the input
			}
			return size, err
		}
		ended := false
		switch depth := len(r.open); {
		case escaped:
			escaped = false
		case quoted:
			escaped, quoted = c == '\\', c != '"'
			ended = !quoted && depth == 0
		case c == '"':
			quoted = true
		case depth == 0 && (c == '\n' || c == '\r' || r.array > 0 && (c == ',' || c == ']')),
			// An object begins a line within another object: that one was cut off, and must not take the rest with it.
			depth > 0 && c == '{' && last == '\n' && r.open[depth-1] == '{':
			r.newline = false
			return size, r.src.UnreadByte()
		case c == '{', c == '[':
			r.open = append(r.open, c)
		case depth > 0 && (c == '}' || c == ']'):
			r.open = r.open[:depth-1]
			ended = depth == 1
		}
		if size++; size <= r.limit {
			r.text = append(r.text, c)
		}
		if last = c; ended {
			return size, nil
		}
	}
}
