// Package snsmsg converts between stored messages and the notifications that SNS subscribers receive. The SNS API and
// the targets of its subscriptions share it.
//
// A published message is stored like an SQS message (package sqsmsg), with two more headers. Their names start with
// "sqs:", so that they are never taken for attributes. The key is the MessageGroupId. MessageId and SequenceNumber come
// from sqsmsg.Identity, so Publish and every subscriber compute the same values. Messages of native producers decode too.
//
// SNS's limits are the job of internal/transport/snsapi.
package snsmsg

import (
	"encoding/json"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/batch"
)

// The headers of published messages (docs/internals/formats.md).
const (
	headerSubject   = "sqs:subject"
	headerStructure = "sqs:structure"
	structureJSON   = "json"
)

// Message is the content of a Publish request.
type Message struct {
	Body    []byte
	Subject string
	// Attributes are sorted by name.
	Attributes []sqsmsg.Attribute
	// Structured means that MessageStructure is "json": Body is an object with a text for each protocol.
	Structured bool
	// Trace is the X-Ray trace header, of at most sqsmsg.MaxTraceBytes.
	Trace string
}

// Encode returns the headers and the body to store. The headers may be nil.
func (m *Message) Encode() (headers map[string]string, stored []byte) {
	headers, stored = sqsmsg.Encode(m.Attributes, m.Body)
	set := func(name, value string) {
		if value == "" {
			return
		}
		if headers == nil {
			headers = make(map[string]string)
		}
		headers[name] = value
	}
	set(headerSubject, m.Subject)
	set(sqsmsg.HeaderTrace, m.Trace)
	if m.Structured {
		set(headerStructure, structureJSON)
	}
	return headers, stored
}

// Decode returns the content of a stored message.
func Decode(headers batch.Headers, stored []byte) Message {
	var m Message
	m.Attributes, m.Body = sqsmsg.Decode(headers, stored)
	m.Subject, _ = headers.Get(headerSubject)
	m.Trace, _ = headers.Get(sqsmsg.HeaderTrace)
	structure, _ := headers.Get(headerStructure)
	m.Structured = structure == structureJSON
	return m
}

// BodyFor returns the text that the subscribers of a protocol receive. Like SNS, it ignores the entries of a structured
// message that are not strings.
func (m *Message) BodyFor(protocol string) []byte {
	if !m.Structured {
		return m.Body
	}
	var texts map[string]any
	_ = json.Unmarshal(m.Body, &texts) // only a native producer can store an invalid structure, which is delivered as it is
	for _, name := range [...]string{protocol, "default"} {
		if text, ok := texts[name].(string); ok {
			return []byte(text)
		}
	}
	return m.Body
}
