package client

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrInvalidEvent is wrapped by the error for an event that no Spillway trigger has sent.
var ErrInvalidEvent = errors.New("not the event of a Spillway trigger")

// The encodings of a record's body and key. Text has none.
const (
	encodingBase64    = "base64"
	encodingReference = "reference"
)

// eventRecord is one message of a trigger's event, as docs/reference/triggers.md describes it.
type eventRecord struct {
	MessageID     string `json:"messageId"`
	ReceiptHandle string `json:"receiptHandle"`
	Body          string `json:"body"`
	SourceARN     string `json:"eventSourceARN"`
	Attributes    struct {
		Attempt      uint32  `json:"ApproximateReceiveCount,string"`
		Sent         int64   `json:"SentTimestamp,string"`
		Key          string  `json:"MessageGroupId"`
		DedupID      string  `json:"MessageDeduplicationId"`
		Sequence     string  `json:"SequenceNumber"`
		Subscription string  `json:"SpillwaySubscription"`
		KeyEncoding  string  `json:"SpillwayKeyEncoding"`
		BodyEncoding string  `json:"SpillwayBodyEncoding"`
		JobTimeout   float64 `json:"SpillwayJobTimeout,string"`
		LastAttempt  bool    `json:"SpillwayLastAttempt,string"`
		RunAlone     bool    `json:"SpillwayRunAlone,string"`
	} `json:"attributes"`
	MessageAttributes map[string]struct {
		String string `json:"stringValue"`
		Binary []byte `json:"binaryValue"`
	} `json:"messageAttributes"`
}

// eventMessage is a decoded record.
type eventMessage struct {
	*Received
	// itemID identifies the record in batchItemFailures.
	itemID  string
	ordered bool
	// jobTimeout is 0 unless the trigger is asynchronous.
	jobTimeout time.Duration
	// needsReference marks a job whose body is not in the event.
	needsReference bool
}

// decodeEvent returns the messages of an event: one job, or at least one message of a synchronous trigger.
func (t *target) decodeEvent(event []byte) ([]eventMessage, error) {
	var parsed struct {
		Records  []eventRecord
		Features []string
	}
	if json.Unmarshal(event, &parsed) != nil || len(parsed.Records) == 0 { // the decoder's error may quote the event
		return nil, fmt.Errorf(`%w: it must be a JSON object with a list of SQS records in "Records"`, ErrInvalidEvent)
	}
	messages, features := make([]eventMessage, len(parsed.Records)), parseFeatures(strings.Join(parsed.Features, ","))
	for i := range messages {
		var err error
		if messages[i], err = t.decodeRecord(&parsed.Records[i]); err != nil {
			return nil, fmt.Errorf("%w: record %d: %w", ErrInvalidEvent, i, err)
		}
		messages[i].features = features
		if messages[i].jobTimeout != 0 && len(messages) > 1 {
			return nil, fmt.Errorf("%w: the event of a job must have one record", ErrInvalidEvent)
		}
	}
	return messages, nil
}

func (t *target) decodeRecord(r *eventRecord) (m eventMessage, err error) {
	a := &r.Attributes
	m = eventMessage{
		itemID: r.MessageID, ordered: a.Sequence != "", jobTimeout: time.Duration(a.JobTimeout * float64(time.Second)).Round(time.Millisecond),
		Received: &Received{
			Topic: r.SourceARN[strings.LastIndexByte(r.SourceARN, ':')+1:], Subscription: a.Subscription,
			DedupID: a.DedupID, Attempt: a.Attempt, Created: queue.Millis(a.Sent).Time(), headers: r.headers(),
			LastAttempt: a.LastAttempt, RunAlone: a.RunAlone, result: &resultHolder{stop: t.stop},
		},
	}
	switch {
	case queue.ValidateSubscriptionName("subscription", m.Subscription) != nil:
		return m, errors.New("the attribute SpillwaySubscription is missing or invalid")
	case queue.ValidateTopicName("topic", m.Topic) != nil:
		return m, errors.New("eventSourceARN does not end in the name of a topic")
	case a.JobTimeout < 0 || a.JobTimeout > queue.MaxJobTimeout.Seconds():
		return m, errors.New("the attribute SpillwayJobTimeout is out of range")
	}
	if m.Receipt, err = queue.ParseReceipt(r.ReceiptHandle); err != nil {
		return m, errors.New("receiptHandle is not a receipt")
	}
	m.ID = MessageID{Segment: m.Receipt.Segment, Offset: m.Receipt.Lo} // the messageId of an SQS queue has another format
	if t.connected {
		m.origin = &origin{client: t.client, topic: m.Topic, subscription: m.Subscription}
	}
	if m.Key, err = decodeText(a.Key, a.KeyEncoding); err != nil {
		return m, fmt.Errorf("key: %w", err)
	}
	if err := m.setBody(t.client, r.Body, a.BodyEncoding); err != nil {
		return m, fmt.Errorf("body: %w", err)
	}
	return m, nil
}

func (m *eventMessage) setBody(c *Client, body, encoding string) (err error) {
	switch {
	case encoding != encodingReference:
		m.Body, err = decodeText(body, encoding)
		m.Size = int64(len(m.Body))
		return err
	case m.jobTimeout != 0: // the event may have waited for hours, so its URL is never used
		m.needsReference = true
		return nil
	}
	var reference wire.Reference
	if json.Unmarshal([]byte(body), &reference) != nil || reference.URL == "" {
		return errors.New("not a reference")
	}
	return m.setReference(c, &reference)
}

func decodeText(text, encoding string) ([]byte, error) {
	switch encoding {
	case "":
		return textOrBase64(&text, "")
	case encodingBase64:
		return textOrBase64(nil, text)
	default:
		return nil, errors.New("unknown encoding")
	}
}

// headers returns the record's message attributes as a Consumer would see them.
func (r *eventRecord) headers() batch.Headers {
	headers := make(map[string]string, len(r.MessageAttributes))
	for name, a := range r.MessageAttributes {
		switch {
		case a.Binary == nil:
			headers[name] = a.String
		case utf8.Valid(a.Binary): // SQS allows no control characters in a string, so a header with one is sent as binary
			headers[name] = string(a.Binary)
		default:
			headers[name] = base64.StdEncoding.EncodeToString(a.Binary)
		}
	}
	return batch.Headers(nil).Merge(headers)
}
