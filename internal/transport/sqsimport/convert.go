// Package sqsimport converts a message from a real SQS queue to the message that Spillway stores. The import command
// and the Lambda event source share it.
//
// Invariant: Spillway's SQS API returns the body, the attributes, the group, the sender and the trace header unchanged.
//
// Receiving, storing and deleting messages is the job of the callers, so this package imports no AWS library.
package sqsimport

import (
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// HeaderCreated holds the time when the message was sent to SQS. File imports use the same header.
const HeaderCreated = "spillway-created-at"

// Message holds the fields to produce.
type Message struct {
	Key, Body []byte
	Headers   map[string]string
}

// Convert returns the message to store. system holds SQS's system attributes, such as SentTimestamp. Convert sorts
// attributes in place.
func Convert(body string, attributes []sqsmsg.Attribute, system map[string]string) Message {
	m := Message{Key: []byte(system["MessageGroupId"])}
	sqsmsg.Sort(attributes)
	m.Headers, m.Body = sqsmsg.Encode(attributes, []byte(body))
	if m.Headers == nil {
		m.Headers = map[string]string{}
	}
	if trace := system["AWSTraceHeader"]; trace != "" {
		m.Headers[sqsmsg.HeaderTrace] = trace
	}
	if sender := system["SenderId"]; sender != "" {
		m.Headers[sqsmsg.HeaderSender] = sender
	}
	importedBefore := slices.ContainsFunc(attributes, func(a sqsmsg.Attribute) bool { return a.Name == HeaderCreated })
	if sent, err := strconv.ParseInt(system["SentTimestamp"], 10, 64); err == nil && !importedBefore {
		m.Headers[HeaderCreated] = queue.Millis(sent).String()
	}
	return m
}
