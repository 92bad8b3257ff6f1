package snsmsg

import (
	"encoding/base64"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The types of envelopes.
const (
	TypeNotification            = "Notification"
	TypeConfirmation            = "SubscriptionConfirmation"
	TypeUnsubscribeConfirmation = "UnsubscribeConfirmation"
)

// Envelope is the JSON document that a subscriber receives unless it has asked for raw delivery. Empty fields are
// omitted, except for Message. All texts must be valid UTF-8.
type Envelope struct {
	Type, MessageID, TopicARN, Message, Timestamp string
	// These fields are for notifications. Only those of FIFO topics have a SequenceNumber.
	Subject, SequenceNumber, UnsubscribeURL string
	Attributes                              []sqsmsg.Attribute
	// These fields are for confirmations.
	Token, SubscribeURL string
	// These fields are empty on FIFO topics.
	SignatureVersion, Signature, SigningCertURL string
}

// Timestamp formats a time for an Envelope.
func Timestamp(at queue.Millis) string { return at.Time().UTC().Format("2006-01-02T15:04:05.000Z") }

type field struct{ name, value string }

func (f field) present() bool { return f.value != "" || f.name == "Message" }

// JSON renders the envelope with SNS's order of fields and its spacing. The result passes sqsmsg.IsText.
func (e *Envelope) JSON() []byte {
	b := make([]byte, 0, len(e.Message)+len(e.Message)/4+1024)
	b = appendString(append(b, "{\n  \"Type\" : "...), e.Type)
	for _, f := range [...]field{
		{"MessageId", e.MessageID},
		{"SequenceNumber", e.SequenceNumber},
		{"Token", e.Token},
		{"TopicArn", e.TopicARN},
		{"Subject", e.Subject},
		{"Message", e.Message},
		{"SubscribeURL", e.SubscribeURL},
		{"Timestamp", e.Timestamp},
		{"SignatureVersion", e.SignatureVersion},
		{"Signature", e.Signature},
		{"SigningCertURL", e.SigningCertURL},
		{"UnsubscribeURL", e.UnsubscribeURL},
	} {
		if f.present() {
			b = appendString(append(b, ",\n  "...), f.name)
			b = appendString(append(b, " : "...), f.value)
		}
	}
	if len(e.Attributes) > 0 {
		b = appendAttributes(append(b, ",\n  \"MessageAttributes\" : "...), e.Attributes)
	}
	return append(b, "\n}"...)
}

func appendAttributes(b []byte, attributes []sqsmsg.Attribute) []byte {
	separator := "{\n    "
	for _, a := range attributes {
		value := string(a.Value)
		if a.Binary() {
			value = base64.StdEncoding.EncodeToString(a.Value)
		}
		b = appendString(append(b, separator...), a.Name)
		b = appendString(append(b, ` : {"Type":`...), a.Type)
		b = appendString(append(b, `,"Value":`...), value)
		separator = "},\n    "
	}
	return append(b, "}\n  }"...)
}

// appendString appends a JSON string. Unlike encoding/json, it also escapes U+FFFE and U+FFFF, which SQS forbids.
func appendString(b []byte, s string) []byte {
	b = append(b, '"')
	copied := 0
	for i, r := range s {
		if r >= ' ' && r != '"' && r != '\\' && r != 0xfffe && r != 0xffff {
			continue
		}
		b = append(b, s[copied:i]...)
		copied = i + utf8.RuneLen(r)
		if short := strings.IndexRune("\"\\\n\r\t", r); short >= 0 {
			b = append(b, '\\', `"\nrt`[short])
		} else {
			b = fmt.Appendf(b, `\u%04X`, r)
		}
	}
	return append(append(b, s[copied:]...), '"')
}

// appendSignedText appends the text that the signature covers. It is the same for all subscribers of a protocol.
func (e *Envelope) appendSignedText(b []byte) []byte {
	for _, f := range [...]field{
		{"Message", e.Message},
		{"MessageId", e.MessageID},
		{"Subject", e.Subject},
		{"SubscribeURL", e.SubscribeURL},
		{"Timestamp", e.Timestamp},
		{"Token", e.Token},
		{"TopicArn", e.TopicARN},
		{"Type", e.Type},
	} {
		if f.present() {
			b = append(append(b, f.name...), '\n')
			b = append(append(b, f.value...), '\n')
		}
	}
	return b
}
