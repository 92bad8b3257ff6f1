// Package sqsmsg converts between stored messages and messages as SQS clients see them. The SQS API and trigger events
// share it.
//
// Each SQS message attribute is stored as the header of the same name, with binary values in base64. Other SQS metadata
// is stored in headers that start with "sqs:", which is not valid in an attribute name.
//
// Decode returns what was passed to Encode. Headers from any other producer decode too, as attributes of type String.
//
// SQS's limits and protocols are the job of internal/transport/sqsapi.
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
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/lib/sqsid"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The headers of messages that SQS clients have sent (docs/internals/formats.md).
const (
	// HeaderTrace holds the system attribute AWSTraceHeader, and HeaderSender holds SenderId.
	HeaderTrace  = "sqs:trace"
	HeaderSender = "sqs:sender"
	// HeaderDelayed holds the result of DelayedMark.
	HeaderDelayed = sqsid.HeaderDelayed
	// headerTypes holds the attribute types other than String, and headerSizes the lengths of the values that are
	// stored after the body. Both are URL queries keyed by attribute name.
	headerTypes = "sqs:types"
	headerSizes = "sqs:sizes"
)

const (
	// TypeString is the default type of an attribute.
	TypeString = "String"
	// MaxTraceBytes bounds HeaderTrace. maxHeaderBytes leaves space for that header and for those added to a dead
	// letter.
	MaxTraceBytes  = 2 << 10
	maxHeaderBytes = 12 << 10
	maxHopsBytes   = 20
	// OwnPrefix is the prefix of the attributes that Spillway adds to a trigger's event.
	OwnPrefix = "spillway-"
)

// Attribute is an SQS message attribute. Lists of attributes are sorted by name.
type Attribute struct {
	// Type is String, Number or Binary, optionally followed by a dot and a label.
	Name, Type string
	Value      []byte
}

// Binary reports whether the value is binary rather than text.
func (a *Attribute) Binary() bool { return strings.HasPrefix(a.Type, "Binary") }

// Sort sorts attributes by name.
func Sort(attributes []Attribute) {
	slices.SortFunc(attributes, func(a, b Attribute) int { return strings.Compare(a.Name, b.Name) })
}

// isInternal reports whether a header belongs to the server, and so is not an attribute.
func isInternal(name string) bool {
	return name == queue.HeaderName || strings.HasPrefix(name, "sqs:") ||
		strings.HasPrefix(name, "spillway-dead-letter-") || strings.HasPrefix(name, "spillway-redrive-")
}

// Encode returns the headers and the body to store. If the headers cannot hold the attributes, their values are
// appended to the body.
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
		size, fit = size+len(a.Name)+len(headers[a.Name]), fit && !isInternal(a.Name)
	}
	if len(types) > 0 {
		headers[headerTypes] = types.Encode()
	}
	if fit && size+len(headers[headerTypes]) <= maxHeaderBytes {
		return headers, body
	}
	sizes, stored := url.Values{}, slices.Clip(body)
	for _, a := range attributes {
		if a.Name == queue.HeaderHops && len(a.Value) <= maxHopsBytes { // triggers read it from the headers
			continue
		}
		delete(headers, a.Name)
		sizes.Set(a.Name, strconv.Itoa(len(a.Value)))
		stored = append(stored, a.Value...)
	}
	headers[headerSizes] = sizes.Encode()
	return headers, stored
}

// Decode returns the attributes and the body of a stored message. It omits empty headers, because SQS has no empty
// attributes.
func Decode(headers batch.Headers, stored []byte) (attributes []Attribute, body []byte) {
	if len(headers) == 0 {
		return nil, stored
	}
	types := queryHeader(headers, headerTypes)
	typed := func(name string, value []byte) Attribute {
		if t := types.Get(name); t != "" && IsText([]byte(t)) {
			return Attribute{name, t, value}
		}
		return Attribute{name, TypeString, value}
	}
	for name, value := range headers.All() {
		if isInternal(name) || value == "" {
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
	sizes, body := queryHeader(headers, headerSizes), stored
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

// HasAttributesInBody reports whether Decode needs the stored body to find all attributes.
func HasAttributesInBody(headers batch.Headers) bool {
	return len(queryHeader(headers, headerSizes)) > 0
}

func queryHeader(headers batch.Headers, name string) url.Values {
	text, ok := headers.Get(name)
	if !ok {
		return nil
	}
	v, _ := url.ParseQuery(text) // any producer may set the header, so use whatever parses
	return v
}

// MD5 returns SQS's checksum of the attributes, or "" if there are none.
func MD5(attributes []Attribute) string {
	if len(attributes) == 0 {
		return ""
	}
	b := make([]byte, 0, 512)
	for _, a := range attributes {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(a.Name))), a.Name...)
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(a.Type))), a.Type...)
		b = append(b, 1)
		if a.Binary() {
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

// IsText reports whether b contains only characters that SQS allows, which are those of XML 1.0.
func IsText(b []byte) bool {
	const ones = 0x0101010101010101
	for len(b) > 0 {
		if len(b) >= 8 { // fast path: eight ASCII bytes with no character below the space
			if w := binary.LittleEndian.Uint64(b); (w|(w-ones*' '))&(ones*0x80) == 0 {
				b = b[8:]
				continue
			}
		}
		r, n := utf8.DecodeRune(b)
		if r < ' ' && r != '\t' && r != '\n' && r != '\r' || r == 0xfffe || r == 0xffff || r == utf8.RuneError && n == 1 {
			return false
		}
		b = b[n:]
	}
	return true
}
