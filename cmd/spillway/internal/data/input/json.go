package input

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxJSONDepth is the limit of encoding/json.
const maxJSONDepth = 10_000

var errTooDeep = errors.New("has JSON that is nested deeper than 10,000 levels")

// keyOfJSON parses Options.Key for the JSON formats.
func keyOfJSON(key string) (queue.KeyRule, error) {
	rule, err := queue.ParseKeyRule("--key", key)
	if err == nil && key != "" && !rule.NeedsBody() {
		err = errors.New(`--key must be a path into the JSON, as in $.customer.id`)
	}
	return rule, err
}

// jsonSyntaxError returns a descriptive error unless text is exactly one JSON value.
func jsonSyntaxError(text []byte) error {
	if json.Valid(text) {
		return nil
	}
	var v json.RawMessage
	err := json.Unmarshal(text, &v)
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		if strings.HasSuffix(syntax.Error(), "exceeded max depth") {
			return errTooDeep
		}
		return fmt.Errorf("is not one JSON value: %w, at byte %d", err, syntax.Offset)
	}
	return errors.New("is not one JSON value")
}

// validJSON returns text if it is one JSON value. It removes trailing commas, which are unambiguous: at the end of a
// line copied from an array, and before a closing bracket. An error describes the original text.
func validJSON(text []byte) ([]byte, error) {
	err := jsonSyntaxError(text)
	if err == nil {
		return text, nil
	}
	if repaired := dropTrailingCommas(text); json.Valid(repaired) {
		return repaired, nil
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

// continues reports whether a line starts a JSON value that continues on the next line, as in the output of `jq .`.
func continues(line []byte) bool {
	line = bytes.TrimSpace(line)
	return len(line) > 0 && bytes.IndexByte([]byte("{[,"), line[len(line)-1]) >= 0 &&
		errors.Is(json.NewDecoder(bytes.NewReader(line)).Decode(new(json.RawMessage)), io.ErrUnexpectedEOF)
}

// jsonReader reads JSON values in any layout. Each element of a top-level array is a separate value.
type jsonReader struct {
	src   *text
	limit int
	rule  queue.KeyRule
	// line is the line of the last byte read. array is the line on which the top-level array started, or 0 outside one.
	line, array int
	newline     bool   // the last byte read was a newline
	open        []byte // stack of open brackets
	text        []byte
	compact     bytes.Buffer
}

func (r *jsonReader) read() (byte, error) {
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
func (r *jsonReader) Next(rec *Record) error {
	c, err := r.begin()
	if errors.Is(err, io.EOF) && r.array > 0 {
		err = &BadRecord{Line: r.array, Err: errors.New("the array that begins here is not closed; is the input truncated?"), Incomplete: true}
		r.array = 0
	}
	if err != nil {
		return err
	}
	start := r.line
	size, err := r.value(c)
	switch {
	case errors.Is(err, io.EOF):
		return incomplete(skippedLines(start, r.line, "the JSON value that begins here is incomplete"))
	case errors.Is(err, errTooDeep): // this ends the input, because finding the value's end takes unbounded memory
		return fmt.Errorf("line %d %w", start, err)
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

// begin skips the separators between values and returns the first byte of the next value.
func (r *jsonReader) begin() (byte, error) {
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

// value reads the value that starts with c into r.text, up to the limit, and returns its full size. It tracks only
// brackets and quotes; the caller validates the value.
func (r *jsonReader) value(c byte) (size int, err error) {
	r.text, r.open = r.text[:0], r.open[:0]
	quoted, escaped := false, false
	for last := byte(0); ; c, err = r.read() {
		if err != nil {
			if errors.Is(err, io.EOF) && len(r.open) == 0 && !quoted {
				err = nil // the end of the input terminates a number or literal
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
			// An object starts a line directly inside another object. The outer one was truncated and must not swallow
			// the rest.
			depth > 0 && c == '{' && last == '\n' && r.open[depth-1] == '{':
			r.newline = false
			return size, r.src.UnreadByte()
		case c == '{', c == '[':
			if depth == maxJSONDepth {
				return size, errTooDeep
			}
			r.open = append(r.open, c)
		case depth > 0 && (c == '}' || c == ']'):
			r.open = r.open[:depth-1]
			ended = depth == 1
		}
		size++
		if size <= r.limit {
			r.text = append(r.text, c)
		}
		last = c
		if ended {
			return size, nil
		}
	}
}
