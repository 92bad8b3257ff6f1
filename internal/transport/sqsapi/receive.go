package sqsapi

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxWaitSeconds = 20
	// allAttributes requests every attribute.
	allAttributes = "All"
	// encodingAttribute says how a body was encoded if the native API accepted it but SQS cannot carry it.
	encodingAttribute = "spillway-body-encoding"
)

// receiveResult describes a receive. It is stored for a ReceiveRequestAttemptId, so that the response can be repeated.
type receiveResult struct {
	At         queue.Millis      `json:"at"`
	Visibility int               `json:"visibility"`
	Messages   []receivedMessage `json:"messages"`
}

// receivedMessage holds the facts about a received message that are not in the log.
type receivedMessage struct {
	Receipt string       `json:"receipt"`
	Attempt uint32       `json:"attempt"`
	First   queue.Millis `json:"first"`
}

func (c *request) receiveMessage() error {
	in := &c.in
	err := cmp.Or(
		checkRange("MaxNumberOfMessages", in.MaxMessages, 1, maxEntries, "Must be between 1 and 10, if provided"),
		checkRange("WaitTimeSeconds", in.Wait, 0, maxWaitSeconds, "Must be >= 0 and <= 20, if provided"),
		checkVisibility(in.Visibility),
	)
	if err != nil {
		return err
	}
	in.SystemAttributeNames = append(in.SystemAttributeNames, in.AttributeNames...)
	r := &receiveResult{Visibility: valueOr(in.Visibility, c.q.visibility())}
	if !c.q.fifo() {
		in.AttemptID = nil
	}
	if in.AttemptID != nil {
		return c.receiveIdempotent(r)
	}
	return c.receive(r)
}

func (c *request) receive(r *receiveResult) error {
	wait, _ := strconv.Atoi(cmp.Or(c.q.attribute(attrWait), "0"))
	wait = valueOr(c.in.Wait, wait)
	admitted, refusal := c.x.AdmitReceive(seconds(wait))
	c.releaseBuffers()
	claimed, err := c.claim(consume.ClaimRequest{
		Topic: c.q.name, Subscription: Subscription, Consumer: c.consumer, MaxMessages: valueOr(c.in.MaxMessages, 1),
		MaxBytes: c.x.ClaimBytes(maxEntries * maxMessageBytes), Wait: admitted,
		Visibility: seconds(r.Visibility), StayVisible: r.Visibility == 0, FIFO: c.q.fifo(), EndIfReplaced: true, WaitAtEnd: true,
	})
	c.takeBuffers()
	c.out.begin(c.action)
	if err != nil && queue.CodeOf(err) == queue.CodeTooManyInFlight {
		if wait > 0 || c.q.fifo() {
			return refusal
		}
		return errOverLimit.with("The maximum number of in flight messages is reached: %d.", c.q.sub.MaxInFlight)
	}
	if err != nil || len(claimed.Deliveries) == 0 {
		return cmp.Or(err, refusal)
	}
	c.followSubscription(claimed.Subscription)
	r.At = claimed.Deliveries[0].ClaimExpires.Add(-seconds(r.Visibility))
	return c.respondWithMessages(r, claimed.Deliveries)
}

// followSubscription updates c.q if the queue was purged or its link was switched during the wait, because receipt
// handles name the queue that their messages came from. On an error the messages are still delivered.
func (c *request) followSubscription(id queue.SubscriptionID) {
	if id == c.q.sub.ID {
		return
	}
	if q, err := c.open(c.ctx, c.q.name, cached); err == nil && q.sub.ID == id {
		c.q = q
	}
}

// respondWithMessages renders as many messages as fit into the response, and releases the others.
func (c *request) respondWithMessages(r *receiveResult, deliveries []logview.Delivery) (err error) {
	for i := range deliveries {
		d := &deliveries[i]
		if c.in.AttemptID != nil {
			c.replayExpiries = append(c.replayExpiries, d.ClaimExpires)
		}
		for off := d.Offset; off < d.Offset+queue.Offset(d.Count); off++ {
			c.claimed = append(c.claimed, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: off, Hi: off + 1})
		}
	}
	var done int
	c.out.list("Messages", func() { done, err = c.renderMessages(r, deliveries) })
	if err == nil {
		c.Consume.Revert(c.x.Request.Context(), c.q.name, Subscription, c.claimed[done:], nil)
		c.claimed = c.claimed[:done]
	}
	return cmp.Or(err, c.ctx.Err())
}

func (c *request) renderMessages(r *receiveResult, deliveries []logview.Delivery) (done int, err error) {
	for i := range deliveries {
		frame, first := c.x.Frame(&deliveries[i]), cmp.Or(deliveries[i].FirstDelivered, r.At)
		for m, corruptErr := range frame.Messages() {
			if corruptErr != nil { // not expected: package consume has verified the bytes and withholds damaged messages
				return done, corruptErr
			}
			before := len(c.out.Buf)
			c.out.item("Message", func() {
				c.renderMessage(r, frame, &m)
				err = c.renderSystemAttributes(&m, first)
			})
			reserveErr := c.x.Reserve(len(c.out.Buf) - before)
			if done == 0 {
				err = cmp.Or(err, reserveErr)
			}
			if err != nil || done > 0 && (reserveErr != nil || !c.x.Fits(2*len(c.out.Buf))) { // a Lambda function's response is escaped once more
				c.out.Buf = c.out.Buf[:before]
				return done, err
			}
			done++
			if c.in.AttemptID != nil {
				r.Messages = append(r.Messages, receivedMessage{m.Receipt.String(), m.Attempt, first})
			}
		}
	}
	return done, nil
}

func (c *request) renderMessage(r *receiveResult, frame *wire.Frame, m *wire.Delivered) {
	attributes, body := sqsmsg.Decode(m.Headers, m.Body)
	if frame.Reference != nil || !sqsmsg.IsText(body) || c.needsBase64(body) {
		encoding := "base64"
		body = base64.StdEncoding.AppendEncode(nil, body)
		if frame.Reference != nil {
			encoding = "reference"
			body, _ = json.Marshal(framing.Reference(frame, m)) // strings and numbers always encode
		}
		attributes = slices.DeleteFunc(attributes, func(a sqsmsg.Attribute) bool { return a.Name == encodingAttribute })
		attributes = append(attributes, sqsmsg.Attribute{Name: encodingAttribute, Type: sqsmsg.TypeString, Value: []byte(encoding)})
		sqsmsg.Sort(attributes)
	}
	scratch, number := make([]byte, 0, 128), int64(r.Visibility)
	if !c.q.fifo() {
		number = sqsmsg.Fingerprint(c.q.sub.ID, m)
	}
	c.out.bytes("MessageId", sqsmsg.IdentityOf(m.ID, m.Created, m.Headers).AppendMessageID(scratch))
	c.out.bytes("ReceiptHandle", sqsmsg.AppendHandle(scratch, m, c.q.m.ID(), r.At, number))
	c.out.bytes("MD5OfBody", sqsmsg.AppendMD5(scratch, body))
	c.out.bytes("Body", body)
	attributes = selectAttributes(attributes, c.in.MessageAttributeNames)
	if len(attributes) == 0 {
		return
	}
	c.out.text("MD5OfMessageAttributes", sqsmsg.MD5(attributes))
	c.out.mapping("MessageAttributes", func() {
		for _, a := range attributes {
			c.out.objectPair("MessageAttribute", a.Name, func() {
				c.out.text("DataType", a.Type)
				if a.Binary() {
					c.out.bytes("BinaryValue", base64.StdEncoding.AppendEncode(scratch, a.Value))
				} else {
					c.out.bytes("StringValue", a.Value)
				}
			})
		}
	})
}

func (c *request) renderSystemAttributes(m *wire.Delivered, first queue.Millis) (err error) {
	names := c.in.SystemAttributeNames
	if len(names) == 0 {
		return nil
	}
	everything, scratch := slices.Contains(names, allAttributes), make([]byte, 0, 20)
	put := func(name string, value []byte) {
		if len(value) > 0 && (everything || slices.Contains(names, name)) {
			if !sqsmsg.IsText(value) { // a binary key from the native API
				value = base64.StdEncoding.AppendEncode(nil, value)
			}
			c.out.pair("Attribute", "Name", name, value)
		}
	}
	header := func(name string) string { value, _ := m.Headers.Get(name); return value }
	c.out.mapping("Attributes", func() {
		count, source := sqsmsg.ReceiveCount(m)
		if source != "" {
			put("DeadLetterQueueSourceArn", []byte(c.arn(source)))
		}
		put("SenderId", []byte(cmp.Or(header(sqsmsg.HeaderSender), c.Account)))
		put("SentTimestamp", strconv.AppendInt(scratch, int64(m.Created), 10))
		put("ApproximateFirstReceiveTimestamp", strconv.AppendInt(scratch, int64(first), 10))
		put("ApproximateReceiveCount", strconv.AppendInt(scratch, count, 10))
		put(traceAttribute, []byte(header(sqsmsg.HeaderTrace)))
		put("MessageGroupId", m.Key)
		if c.q.fifo() {
			var sequence string
			sequence, err = c.SequenceNumber(c.ctx, c.q.m, sqsmsg.IdentityOf(m.ID, m.Created, m.Headers))
			put("SequenceNumber", []byte(sequence))
			put("MessageDeduplicationId", m.DedupID)
		}
	})
	return err
}
