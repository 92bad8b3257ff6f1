package target

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type eventRecord struct {
	MessageID         string               `json:"messageId"`
	ReceiptHandle     string               `json:"receiptHandle"`
	Body              string               `json:"body"`
	MD5OfBody         string               `json:"md5OfBody"`
	Attributes        systemAttributes     `json:"attributes"`
	MessageAttributes map[string]attribute `json:"messageAttributes"`
	MD5OfAttributes   string               `json:"md5OfMessageAttributes"`
	EventSource       string               `json:"eventSource"`
	EventSourceARN    string               `json:"eventSourceARN"`
	Region            string               `json:"awsRegion"`
}

// systemAttributes are SQS's system attributes. They also say how the body is encoded, because no producer can set
// them, unlike message attributes.
type systemAttributes struct {
	Attempt      int64  `json:"ApproximateReceiveCount,string"`
	Sent         int64  `json:"SentTimestamp,string"`
	Sender       string `json:"SenderId"`
	FirstReceive int64  `json:"ApproximateFirstReceiveTimestamp,string"`
	Key          string `json:"MessageGroupId,omitempty"`
	DedupID      string `json:"MessageDeduplicationId,omitempty"`
	Sequence     string `json:"SequenceNumber,omitempty"`
	Trace        string `json:"AWSTraceHeader,omitempty"`
	DeadSource   string `json:"DeadLetterQueueSourceArn,omitempty"`
	Subscription string `json:"SpillwaySubscription"`
	KeyEncoding  string `json:"SpillwayKeyEncoding,omitempty"`
	BodyEncoding string `json:"SpillwayBodyEncoding,omitempty"`
	// JobTimeout, in seconds, is present only in the event of an asynchronous job.
	JobTimeout float64 `json:"SpillwayJobTimeout,string,omitempty"`
	// LastAttempt and RunAlone are as in a wire.Message. Like all attributes they are strings: "true", or absent.
	LastAttempt bool `json:"SpillwayLastAttempt,string,omitempty"`
	RunAlone    bool `json:"SpillwayRunAlone,string,omitempty"`
}

type attribute struct {
	String     string    `json:"stringValue,omitempty"`
	Binary     []byte    `json:"binaryValue,omitempty"`
	StringList [0]string `json:"stringListValues"`
	BinaryList [0]string `json:"binaryListValues"`
	Type       string    `json:"dataType"`
}

const (
	eventStart = `{"Records":[`
	// sqsSubscription is the subscription of a queue of the SQS API. Its events have the IDs, handles and counts that
	// ReceiveMessage would return.
	sqsSubscription = "sqs"
)

// event is a batch, or the part of it that fits into one call, in the JSON format that SQS sends to Lambda functions.
type event struct {
	json []byte
	// ids holds the messageId of each record. The records were rendered from messages.
	ids      []string
	messages []trigger.Message
	// async is set if the event hands a job over, so that the response says only whether that was accepted.
	async bool
}

// event renders as many messages as fit into one call, and at least one, starting with b.Messages[from].
func (o *Options) event(b *trigger.Batch, from int) event {
	e, maxBytes := event{json: []byte(eventStart)}, invoke.MaxBytes
	if b.JobTimeout != 0 {
		maxBytes = invoke.MaxSendBytes
	}
	end := "]}"
	if len(b.Features) > 0 {
		end = `],"features":` + string(marshal(b.Features)) + "}"
	}
	for i := from; i < len(b.Messages); i++ {
		m := &b.Messages[i]
		attributes, body := sqsmsg.Decode(m.Headers, m.Body)
		r := o.record(b, m)
		if r.Attributes.Trace == "" { // OpenTelemetry's conventions for Lambda read this instead of the message attributes
			r.Attributes.Trace = traceOf(attributes).XRay()
		}
		r.setAttributes(attributes, m)
		text, encoding := asText(body)
		if m.Reference != nil {
			text, encoding = string(o.reference(m)), "reference"
		}
		encoded := r.encodeWithBody(text, encoding)
		if len(eventStart)+len(encoded)+len(end) > maxBytes { // JSON takes six bytes for a control character
			encoded = r.encodeWithBody(inBase64(body))
		}
		if i > from {
			if len(e.json)+1+len(encoded)+len(end) > maxBytes {
				break
			}
			e.json = append(e.json, ',')
		}
		e.json, e.ids = append(e.json, encoded...), append(e.ids, r.MessageID)
	}
	e.json, e.messages = append(e.json, end...), b.Messages[from:from+len(e.ids)]
	return e
}

// record returns a message's record, without the body and the message attributes.
func (o *Options) record(b *trigger.Batch, m *trigger.Message) *eventRecord {
	region, account := cmp.Or(o.Region, "us-east-1"), cmp.Or(o.Account, "000000000000")
	arnPrefix := "arn:aws:sqs:" + region + ":" + account + ":"
	sender, _ := m.Headers.Get(sqsmsg.HeaderSender)
	r := &eventRecord{
		MessageID: m.ID.String(), ReceiptHandle: m.Receipt.String(), MessageAttributes: make(map[string]attribute),
		EventSource: "aws:sqs", EventSourceARN: arnPrefix + b.Topic, Region: region,
		Attributes: systemAttributes{
			Attempt: int64(m.Attempt), Sent: int64(m.Created), Sender: cmp.Or(sender, account), FirstReceive: int64(cmp.Or(m.FirstDelivered, m.Visible)),
			DedupID: string(m.DedupID), Subscription: b.Subscription, JobTimeout: b.JobTimeout.Seconds(),
			LastAttempt: m.LastAttempt, RunAlone: m.RunAlone,
		},
	}
	r.Attributes.Key, r.Attributes.KeyEncoding = asText(m.Key)
	r.Attributes.Trace, _ = m.Headers.Get(sqsmsg.HeaderTrace)
	identity := sqsmsg.IdentityOf(m.ID, m.Created, m.Headers)
	if b.Ordered {
		r.Attributes.Sequence = identity.SequenceNumber(m.ClaimedFrom)
	}
	if b.Subscription == sqsSubscription {
		r.MessageID = string(identity.AppendMessageID(nil))
		r.ReceiptHandle = receiptHandle(b, m)
		count, source := sqsmsg.ReceiveCount(&m.Delivered)
		r.Attributes.Attempt = count
		if source != "" {
			r.Attributes.DeadSource = arnPrefix + source
		}
	}
	return r
}

// receiptHandle returns a handle of the SQS API. On a standard queue it stays valid after the call has ended.
func receiptHandle(b *trigger.Batch, m *trigger.Message) string {
	var number int64 // for a FIFO queue, 0 makes the API look up when the claim expires
	if !b.Ordered {
		number = sqsmsg.Fingerprint(b.SubscriptionID, &m.Delivered)
	}
	return string(sqsmsg.AppendHandle(nil, &m.Delivered, b.TopicID, b.Started, number))
}

// setAttributes sets the attributes that SQS clients see, plus Spillway's own headers: a handler of dead letters needs
// their reason.
func (r *eventRecord) setAttributes(all []sqsmsg.Attribute, m *trigger.Message) {
	set := func(name, value string) {
		all = slices.DeleteFunc(all, func(a sqsmsg.Attribute) bool { return a.Name == name })
		all = append(all, sqsmsg.Attribute{Name: name, Type: sqsmsg.TypeString, Value: []byte(value)})
	}
	for name, value := range m.Headers.All() {
		if strings.HasPrefix(name, sqsmsg.OwnPrefix) && value != "" && (name != queue.HeaderName || value != string(m.DedupID)) {
			set(name, value)
		}
	}
	set(queue.HeaderHops, strconv.Itoa(m.Hops))
	sqsmsg.Sort(all)
	r.MD5OfAttributes = sqsmsg.MD5(all)
	for _, a := range all {
		if a.Binary() {
			r.MessageAttributes[a.Name] = attribute{Binary: a.Value, Type: a.Type}
		} else {
			r.MessageAttributes[a.Name] = attribute{String: string(a.Value), Type: a.Type}
		}
	}
}

func (r *eventRecord) encodeWithBody(body, encoding string) []byte {
	r.Body, r.MD5OfBody, r.Attributes.BodyEncoding = body, string(sqsmsg.AppendMD5(nil, []byte(body))), encoding
	return marshal(r)
}

func (o *Options) reference(m *trigger.Message) []byte {
	r := *m.Reference
	if strings.HasPrefix(r.URL, "/") {
		r.URL = strings.TrimSuffix(o.BaseURL, "/") + r.URL
	}
	return marshal(r)
}

func asText(b []byte) (text, encoding string) {
	if utf8.Valid(b) {
		return string(b), ""
	}
	return inBase64(b)
}

func inBase64(b []byte) (text, encoding string) {
	return base64.StdEncoding.EncodeToString(b), "base64"
}

// marshal encodes v without HTML escaping, with which json.Marshal makes markup several times as long.
func marshal(v any) []byte {
	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	_ = e.Encode(v) // strings and numbers always encode
	return bytes.TrimSpace(out.Bytes())
}
