package trigger

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The handler of an SQS queue expects what a Lambda event source mapping does: each call is one receive. So a failed batch
// is not delivered again in parts, each message is settled by its own result, and a failed one waits for the visibility
// timeout. The handler may also delete a message or change its visibility, and the dispatcher must not undo that.

// servesQueue reports whether the trigger calls a handler with the messages of an SQS queue.
func (v *triggerView) servesQueue() bool {
	return v.sub.Name == record.SQSSubscription && !appendsToTopic(&v.config)
}

// noteExpiry records the expiry of a claim that the dispatcher has made for a job.
func (v *triggerView) noteExpiry(j *job, at queue.Millis) {
	if v.servesQueue() && !slices.Contains(j.ownExpiries, at) {
		j.ownExpiries = append(j.ownExpiries, at)
	}
}

// extension returns a job's receipts and a function that extends them, which may run outside the dispatcher's loop. With setExcuse, the
// messages get the job's excuse, or lose theirs.
func (v *triggerView) extension(j *job, now queue.Millis, hold time.Duration, setExcuse bool) ([]queue.Receipt, receiptRequest) {
	e, excuse := v.event, j.excuse
	if j.ownExpiries == nil {
		receipts := receiptsOf(j.messages)
		if v.sub.ResultTopic != "" { // some messages may be acknowledged while the results of others wait
			receipts = separateReceipts(j.messages)
		}
		return receipts, func(ctx context.Context, consumer *consume.TriggerService) ([]error, error) {
			if setExcuse {
				return consumer.ExtendWithExcuse(ctx, e.Topic, e.Subscription, receipts, hold, excuse)
			}
			return consumer.Extend(ctx, e.Topic, e.Subscription, receipts, hold)
		}
	}
	receipts := separateReceipts(j.messages) // the handler may delete messages
	until := now.Add(hold)
	j.ownExpiries = append(j.ownExpiries, until)
	own := j.ownExpiries
	return receipts, func(ctx context.Context, consumer *consume.TriggerService) ([]error, error) {
		return consumer.ExtendUnlessChanged(ctx, e.Topic, e.Subscription, receipts, until, own, excuse)
	}
}

// separateReceipts returns a receipt for each message. In a merged receipt, one finished message makes the whole claim appear lost.
func separateReceipts(messages []Message) []queue.Receipt {
	receipts := make([]queue.Receipt, len(messages))
	for i := range messages {
		receipts[i] = messages[i].Receipt
	}
	return receipts
}
