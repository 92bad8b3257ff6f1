package sqsapi

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// dedupWindow is how long deduplication IDs and receive attempt IDs stay valid.
const dedupWindow = 5 * time.Minute

// putAttempt records a request in a record that expires after window.
func (c *request) putAttempt(topic queue.TopicID, token string, response []byte, window time.Duration) error {
	now := c.Clock.Millis()
	attempt := &record.Attempt{Topic: topic, Token: token, Created: now, Response: response, Expires: now.Add(window)}
	_, err := c.Meta.Apply(c.ctx, meta.Put{Record: attempt, If: meta.Any(), Version: meta.NewVersion(c.IDs)})
	return err
}

// getAttempt returns the record that putAttempt stored, or nil if there is none or it has expired.
func (c *request) getAttempt(topic queue.TopicID, token string) (*record.Attempt, error) {
	attempt, _, err := meta.Fetch[*record.Attempt](c.ctx, c.Meta, record.AttemptKey(topic, token))
	if queue.Is(err, queue.KindNotFound) || err == nil && attempt.Expires <= c.Clock.Millis() {
		return nil, nil
	}
	return attempt, err
}

// receiveIdempotent is like receive, but a repeated ReceiveRequestAttemptId returns the same messages.
func (c *request) receiveIdempotent(r *receiveResult) error {
	if err := checkToken("ReceiveRequestAttemptId", []byte(*c.in.AttemptID)); err != nil {
		return err
	}
	token := "sqs-receive:" + *c.in.AttemptID
	attempt, err := c.getAttempt(c.q.m.ID(), token)
	if err != nil {
		return err
	}
	var earlier receiveResult
	if attempt != nil && json.Unmarshal(attempt.Response, &earlier) == nil {
		deliveries, err := c.resume(&earlier, r.Visibility)
		if err != nil {
			return err
		}
		if deliveries != nil {
			// Nothing is released if this fails, because the caller may have received the first response.
			c.out.list("Messages", func() { _, err = c.renderMessages(&earlier, deliveries) })
			return err
		}
	}
	if err := c.receive(r); err != nil || len(r.Messages) == 0 {
		return err
	}
	response, _ := json.Marshal(r) // strings and numbers always encode
	return c.putAttempt(c.q.m.ID(), token, response, dedupWindow)
}

// resume reads the messages of an earlier receive and restarts their visibility timeout. It returns nil if any of them
// is no longer in flight.
func (c *request) resume(earlier *receiveResult, visibility int) (deliveries []logview.Delivery, err error) {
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
		d, err := c.LogRead.Message(c.x.ReadContext(), c.q.name, queue.MessageID{Segment: r.Segment, Offset: r.Lo})
		if err != nil {
			return nil, ignoreCode(err, queue.CodeMessageNotFound)
		}
		d.Claim, d.Attempt, d.FirstDelivered = r.Claim, earlier.Messages[i].Attempt, earlier.Messages[i].First
		deliveries = append(deliveries, d)
	}
	errs, err := c.setVisibility(receipts, visibility)
	if err = cmp.Or(err, cmp.Or(errs...)); err != nil {
		return nil, ignoreCode(err, queue.CodeClaimLost)
	}
	return deliveries, nil
}

// ignoreCode returns nil if err has the given code, and err otherwise.
func ignoreCode(err error, code queue.Code) error {
	if queue.CodeOf(err) == code {
		return nil
	}
	return err
}
