package batch

import (
	"bytes"
	"iter"
	"slices"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Headers holds the encoded headers of one message: name-value pairs, sorted bytewise by name, with unique names. Each
// name and value is prefixed with its length as a uvarint. Equal headers have equal bytes. The zero value has no
// headers.
type Headers []byte

// maxHeadersBlock bounds an encoded block: the content, and two lengths of at most 3 bytes each.
const maxHeadersBlock = queue.MaxHeadersBytes + queue.MaxHeaders*2*3

// MakeHeaders encodes a map deterministically. It returns nil for an empty map. If the map fails queue.ValidateHeaders,
// the error is of KindInvalid with Field "headers".
func MakeHeaders(m map[string]string) (Headers, error) { return AppendHeaders(nil, m) }

// AppendHeaders is like MakeHeaders, but appends to dst. On error, dst is returned unchanged.
func AppendHeaders(dst []byte, m map[string]string) ([]byte, error) {
	if err := queue.ValidateHeaders("headers", m); err != nil {
		return dst, err
	}
	return appendSorted(dst, m), nil
}

func appendSorted(dst []byte, m map[string]string) []byte {
	names := make([]string, 0, queue.MaxHeaders) // a constant capacity keeps the slice on the stack
	size := 0
	for name, value := range m {
		names = append(names, name)
		size += len(name) + len(value) + 2 // the lengths usually take a byte each
	}
	slices.Sort(names)
	dst = slices.Grow(dst, size)
	for _, name := range names {
		dst = appendBytes(dst, name)
		dst = appendBytes(dst, m[name])
	}
	return dst
}

// next returns the first pair of h and the rest. ok is false if h is empty or malformed.
func (h Headers) next() (name, value []byte, rest Headers, ok bool) {
	n, a := uvarint(h)
	if a <= 0 || n > uint64(len(h)-a) {
		return nil, nil, nil, false
	}
	name, h = h[a:a+int(n)], h[a+int(n):]
	n, a = uvarint(h)
	if a <= 0 || n > uint64(len(h)-a) {
		return nil, nil, nil, false
	}
	return name, h[a : a+int(n)], h[a+int(n):], true
}

// All iterates over the pairs in order of name. If h is malformed, it stops at the first malformed pair.
func (h Headers) All() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for rest := h; ; {
			name, value, r, ok := rest.next()
			if !ok || !yield(string(name), string(value)) {
				return
			}
			rest = r
		}
	}
}

// Get returns the value of a header, and whether it is present. The name is case-sensitive.
func (h Headers) Get(name string) (string, bool) {
	for rest := h; ; {
		n, value, r, ok := rest.next()
		if !ok {
			return "", false
		}
		if string(n) == name {
			return string(value), true
		}
		rest = r
	}
}

// IsName reports whether a message's dedup ID is a name, because the message is a replacement or a copy of one.
func (h Headers) IsName(dedupID []byte) bool {
	if len(dedupID) == 0 {
		return false
	}
	name, _ := h.Get(queue.HeaderName)
	return name == string(dedupID)
}

// Without returns h without a header. It does not change h.
func (h Headers) Without(name string) Headers {
	for rest := h; ; {
		n, _, r, ok := rest.next()
		if !ok {
			return h
		}
		if string(n) == name {
			return slices.Concat(h[:len(h)-len(rest)], r)
		}
		rest = r
	}
}

// IsRedriven reports whether a redrive has made the message that became visible at the given time. The headers of a redrive count only
// then, because an application may send a message again with all its headers.
func (h Headers) IsRedriven(visible queue.Millis) bool {
	at, ok := h.Get(queue.HeaderRedriveMoved)
	return ok && at == visible.String()
}

// FirstJobID returns queue.HeaderJobID if the message is a retried job, and otherwise "". visible is as for IsRedriven.
func (h Headers) FirstJobID(visible queue.Millis) string {
	if !h.IsRedriven(visible) {
		return ""
	}
	id, _ := h.Get(queue.HeaderJobID)
	return id
}

// Map decodes the pairs into a new map. It returns nil if there are no headers.
func (h Headers) Map() map[string]string {
	if len(h) == 0 {
		return nil
	}
	m := make(map[string]string)
	for name, value := range h.All() {
		m[name] = value
	}
	return m
}

// Merge returns new headers with the pairs of h and extra. If both have a name, extra takes precedence. Merge does not
// enforce limits, because callers add to headers that may already be full, such as those of a dead letter. Call
// Validate on the result if the limits matter.
func (h Headers) Merge(extra map[string]string) Headers {
	if len(extra) == 0 {
		return slices.Clone(h)
	}
	m := make(map[string]string, len(extra))
	for name, value := range h.All() {
		m[name] = value
	}
	for name, value := range extra {
		m[name] = value
	}
	return appendSorted(make([]byte, 0, len(h)+64), m)
}

// Validate checks the encoding, the order and the limits of queue.ValidateHeaders. The error is of
// KindInvalid on field "headers".
func (h Headers) Validate() error {
	if bad := h.check(); bad != "" {
		return queue.Invalid("headers", nil, "%s", bad)
	}
	return nil
}

// check describes why h is invalid, or returns "" if it is valid.
func (h Headers) check() string {
	var previous []byte
	count, total := 0, 0
	for rest := h; len(rest) > 0; count++ {
		name, value, r, ok := rest.next()
		if !ok {
			return "headers block is malformed"
		}
		if bad := checkToken(name, queue.MaxHeaderNameBytes); bad != "" {
			return "a header name " + bad
		}
		if !utf8.Valid(value) {
			return "a header value is not UTF-8"
		}
		if count > 0 && bytes.Compare(previous, name) >= 0 {
			return "header names are not sorted and unique"
		}
		total += len(name) + len(value)
		previous, rest = name, r
	}
	if count > queue.MaxHeaders || total > queue.MaxHeadersBytes {
		return "headers are over the limits of count or size"
	}
	return ""
}
