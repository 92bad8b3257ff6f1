// Package sqsmsg says how a message looks to SQS clients, and how one of theirs is stored. The SQS API and the events of
// triggers share it.
//
// Vocabulary: an attribute is SQS's typed message attribute. Each is stored as the header of its name, binary ones in base64.
// What SQS knows besides is in headers that begin with "sqs:", which no attribute's name can.
//
// Invariants: Decode gives back what Encode was given; any other headers decode, too, as attributes of type String.
//
// Non-goals: SQS's limits, and its protocols (internal/transport/sqsapi).
package sqsmsg

import (
	"crypto/md5" // #nosec G501 -- SQS's checksum
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The headers of messages that SQS clients have sent (docs/internals/formats.md).
const (
	// HeaderTrace is the system attribute AWSTraceHeader, HeaderSender SenderId.
	HeaderTrace  = "sqs:trace"
	HeaderSender = "sqs:sender"
	// HeaderDelayed is made by DelayedMark.
	HeaderDelayed = "sqs:delayed"
	// headerTypes has the types other than String, and headerSizes the lengths of values that follow the body, by name, as
	// the query of a URL.
	headerTypes = "sqs:types"
	headerSizes = "sqs:sizes"
)

const (
	// TypeString is the type of an attribute of which nothing else is known.
	TypeString = "String"
	// MaxTraceBytes bounds HeaderTrace. maxHeaderBytes leaves room for it, and for what a dead letter gets.
	MaxTraceBytes  = 2 << 10
	maxHeaderBytes = 12 << 10
	maxHopsBytes   = 20
	// OwnPrefix begins the names of the attributes that Spillway adds to the event of a trigger.
	OwnPrefix = "spillway-"
)

// Attribute is a message attribute. Lists of them are sorted by name.
type Attribute struct {
	// Type is String, Number or Binary, perhaps with a dot and a label.
	Name, Type string
	Value      []byte
}

// Binary reports whether the value is bytes and not text.
func (a *Attribute) Binary() bool { return strings.HasPrefix(a.Type, "Binary") }

// Sort sorts attributes by name.
func Sort(attributes []Attribute) {
	slices.SortFunc(attributes, func(a, b Attribute) int { return strings.Compare(a.Name, b.Name) })
}

// internal reports whether a header is the server's, and so no attribute.
func internal(name string) bool {
	return strings.HasPrefix(name, "sqs:") || strings.HasPrefix(name, "spillway-dead-letter-") || strings.HasPrefix(name, "spillway-redrive-")
}

// Encode gives the headers and the body to store. If headers cannot hold the attributes, their values follow the body.
func Encode(attributes []Attribute, body []byte) (headers map[string]string, stored []byte) {
	if len(attributes) == 0 {
		return nil, body
	}
	headers = make(map[string]string, len(attributes)+1)
	types, size, fit := url.Values{}, 0, true
	for _, a := range attributes {
		if a.Type != TypeString {
			types.Set(a.Name, a.Type)
		}
		if a.Binary() {
			headers[a.Name] = base64.StdEncoding.EncodeToString(a.Value)
		} else {
			headers[a.Name] = string(a.Value)
		}
		size, fit = size+len(a.Name)+len(headers[a.Name]), fit && !internal(a.Name)
	}
	if len(types) > 0 {
		headers[headerTypes] = types.Encode()
	}
	if fit && size+len(headers[headerTypes]) <= maxHeaderBytes {
		return headers, body
	}
	sizes, stored := url.Values{}, slices.Clip(body)
	for _, a := range attributes {
		if a.Name == queue.HeaderHops && len(a.Value) <= maxHopsBytes { // triggers look for it in the headers
			continue
		}
		delete(headers, a.Name)
		sizes.Set(a.Name, strconv.Itoa(len(a.Value)))
		stored = append(stored, a.Value...)
	}
	headers[headerSizes] = sizes.Encode()
	return headers, stored
}

// Decode gives the attributes and the body of a stored message. Empty headers are left out, as SQS has no empty attributes.
func Decode(headers batch.Headers, stored []byte) (attributes []Attribute, body []byte) {
	if len(headers) == 0 {
		return nil, stored
	}
	types := values(headers, headerTypes)
	typed := func(name string, value []byte) Attribute {
		if t := types.Get(name); t != "" && IsText([]byte(t)) {
			return Attribute{name, t, value}
		}
		return Attribute{name, TypeString, value}
	}
	for name, value := range headers.All() {
		if internal(name) || value == "" {
			continue
		}
		a := typed(name, []byte(value))
		if a.Binary() {
			if raw, err := base64.StdEncoding.DecodeString(value); err == nil {
				a.Value = raw
			}
		}
		attributes = append(attributes, a)
	}
	sizes, body := values(headers, headerSizes), stored
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(sizes))) {
		if n, _ := strconv.Atoi(sizes.Get(name)); n > 0 && n <= len(body) {
			attributes, body = append(attributes, typed(name, body[len(body)-n:])), body[:len(body)-n]
		}
	}
	attributes = slices.DeleteFunc(attributes, func(a Attribute) bool { return !IsText([]byte(a.Name)) })
	for i := range attributes {
		if a := &attributes[i]; !a.Binary() && !IsText(a.Value) {
			a.Type = "Binary"
		}
	}
	Sort(attributes)
	return attributes, body
}

func values(headers batch.Headers, name string) url.Values {
	text, ok := headers.Get(name)
	if !ok {
		return nil
	}
	v, _ := url.ParseQuery(text) // any producer may set the header: what can be read of it counts
	return v
}

// MD5 is SQS's checksum of attributes; empty for none.
func MD5(attributes []Attribute) string {
	if len(attributes) == 0 {
		return ""
	}
	b := make([]byte, 0, 512)
	for _, a := range attributes {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(a.Name))), a.Name...)
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(a.Type))), a.Type...)
		if b = append(b, 1); a.Binary() {
			b[len(b)-1] = 2
		}
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(a.Value))), a.Value...)
	}
	return string(AppendMD5(nil, b))
}

// AppendMD5 appends SQS's checksum of a body.
func AppendMD5(dst, body []byte) []byte {
	sum := md5.Sum(body) // #nosec G401 -- SQS's checksum
	return hex.AppendEncode(dst, sum[:])
}
