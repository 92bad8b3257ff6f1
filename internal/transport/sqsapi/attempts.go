package sqsapi

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// dedupWindow is how long the ids of sends and of receive attempts count.
const dedupWindow = 5 * time.Minute

// remember notes a call for a while, in a record that the store removes by itself.
func (c *call) remember(topic queue.TopicID, token string, answer []byte, window time.Duration) error {
	now := c.Clock.Millis()
	record := &record.Attempt{Topic: topic, Token: token, Created: now, Response: answer, Expires: now.Add(window)}
	_, err := c.Meta.Apply(c.ctx, meta.Put{Record: record, If: meta.Any(), Version: meta.NewVersion(c.IDs)})
	return err
}

// recall finds what remember noted; nil if there is nothing, or its time is over.
func (c *call) recall(topic queue.TopicID, token string) (*record.Attempt, error) {
	record, _, err := meta.Fetch[*record.Attempt](c.ctx, c.Meta, record.AttemptKey(topic, token))
	if queue.Is(err, queue.KindNotFound) || err == nil && record.Expires <= c.Clock.Millis() {
		return nil, nil
	}
	return record, err
}

// receiveOnce is receive under a ReceiveRequestAttemptId.
func (c *call) receiveOnce(r *reception) error {
	if err := checkToken("ReceiveRequestAttemptId", []byte(*c.in.AttemptID)); err != nil {
		return err
	}
	token := "sqs-receive:" + *c.in.AttemptID
	record, err := c.recall(c.q.m.ID(), token)
	if err != nil {
		return err
	}
	var earlier reception
	if record != nil && json.Unmarshal(record.Response, &earlier) == nil {
		deliveries, err := c.resume(&earlier, r.Visibility)
		if err != nil {
			return err
		}
		if deliveries != nil {
			// Nothing is given back if this fails: the caller may have the first answer.
			c.out.list("Messages", func() { _, err = c.renderMessages(&earlier, deliveries) })
			return err
		}
	}
	if err := c.receive(r); err != nil || len(r.Messages) == 0 {
		return err
	}
	answer, _ := json.Marshal(r) // strings and numbers
	return c.remember(c.q.m.ID(), token, answer, dedupWindow)
}

// resume reads the messages of an earlier receive and hides them anew; nil if one is no longer in flight.
func (c *call) resume(earlier *reception, visibility int) (deliveries []consume.Delivery, err error) {
	receipts := make([]queue.Receipt, len(earlier.Messages))
	for i, m := range earlier.Messages {
		if receipts[i], err = queue.ParseReceipt(m.Receipt); err != nil {
			return nil, err
		}
	}
	expiries, err := c.Consume.Expiries(c.ctx, c.q.name, Subscription, receipts)
	if err != nil || slices.Min(expiries) <= c.Clock.Millis() {
		return nil, err
	}
	for i, r := range receipts {
		d, err := c.Consume.Message(c.x.ReadContext(), c.q.name, queue.MessageID{Segment: r.Segment, Offset: r.Lo})
		if err != nil {
			return nil, unless(err, queue.CodeMessageNotFound)
		}
		d.Claim, d.Attempt, d.FirstDelivered = r.Claim, earlier.Messages[i].Attempt, earlier.Messages[i].First
		deliveries = append(deliveries, d)
	}
	errs, err := c.hide(receipts, visibility)
	if err = cmp.Or(err, cmp.Or(errs...)); err != nil {
		return nil, unless(err, queue.CodeClaimLost)
	}
	return deliveries, nil
}

// unless is err, or nil if it has that code.
func unless(err error, code queue.Code) error {
	if queue.CodeOf(err) == code {
		return nil
	}
	return err
}
