package snsmsg

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

func TestEnvelopeOmitsAbsentFields(t *testing.T) {
	e := Envelope{
		Type: TypeNotification, MessageID: "id", SequenceNumber: "7", Message: "<é>\n", Timestamp: Timestamp(1000),
		Attributes: []sqsmsg.Attribute{{Name: "a", Type: "Binary", Value: []byte{1}}, {Name: "b", Type: "Number", Value: []byte("2")}},
	}
	const want = `{
  "Type" : "Notification",
  "MessageId" : "id",
  "SequenceNumber" : "7",
  "Message" : "<é>\n",
  "Timestamp" : "1970-01-01T00:00:01.000Z",
  "MessageAttributes" : {
    "a" : {"Type":"Binary","Value":"AQ=="},
    "b" : {"Type":"Number","Value":"2"}
  }
}`
	if got := string(e.JSON()); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func FuzzEnvelopeKeepsAnyText(f *testing.F) {
	f.Add("a\x00\"\\\n\r\t\ufffe\uffff😀z")
	f.Add("")
	f.Fuzz(func(t *testing.T, text string) {
		e, got := Envelope{Message: strings.ToValidUTF8(text, "")}, Envelope{Message: "absent"}
		if err := json.Unmarshal(e.JSON(), &got); err != nil || got.Message != e.Message || !sqsmsg.IsText(e.JSON()) {
			t.Errorf("%q is rendered as %s: %v", e.Message, e.JSON(), err)
		}
	})
}
