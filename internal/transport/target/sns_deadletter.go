package target

import (
	"cmp"
	"context"
	"strconv"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// As on AWS, a dead letter has the body and the attributes that its subscriber would have received. A redrive appends it to
// the SNS topic for that subscriber alone, which restores the published message and renders it with its current settings.

// forwardWithDeadLetters carries out the outputs, after redirecting those with a DropReason to the dead-letter queue if
// it accepts them.
func (s *subscriber) forwardWithDeadLetters(ctx context.Context, b *trigger.Batch, all []notification, outputs []trigger.Output) trigger.Result {
	f := trigger.ForwarderOf(b)
	if s.deadLetterQueue == "" {
		return f.Forward(ctx, b, outputs)
	}
	dead, err := openQueue(ctx, b, f.Reload, s.deadLetterQueue)
	if err != nil {
		return trigger.CannotForward(err)
	}
	var reason string
	for i := range all {
		if out := &outputs[all[i].index]; out.DropReason != "" {
			reason = out.DropReason
			*out = s.deadLetter(dead, &all[i], reason)
		}
	}
	result := f.Forward(ctx, b, outputs)
	result.Reason = reason
	return result
}

// deadLetter returns the output that appends a notification to the dead-letter queue, or else drops it.
func (s *subscriber) deadLetter(dead *queueWriter, n *notification, reason string) trigger.Output {
	out, rejection := dead.output(n)
	if rejection != "" {
		return trigger.Output{DropReason: reason + ", and the dead-letter queue " + rejection}
	}
	out.DeadLetterReason = reason
	maxHops := trigger.ForwarderOf(dead.batch).Source.Subscriptions[dead.batch.Subscription].Trigger.MaxHops
	if isHTTP := s.targets.transports[s.Protocol] != nil; !isHTTP && n.source.Hops > maxHops { // HTTP endpoints have no hop limit
		out.DeadLetterReason = queue.ReasonMaxHops // makes a redrive reset the count
	}
	s.setOrigin(&out.Message, n, dead.batch.Ordered)
	return out
}

func (s *subscriber) setOrigin(deadLetter *produce.Message, n *notification, fifo bool) {
	m := n.source
	origin := snsmsg.Origin{MessageID: messageID(m), Published: m.Created, Group: m.Key, DedupID: m.DedupID, Envelope: !s.RawMessageDelivery}
	if fifo {
		origin.SequenceNumber = sequenceNumber(m)
	}
	if s.RawMessageDelivery {
		origin.Subject = n.Subject
	}
	sqsqueue.SetHeader(deadLetter, snsmsg.HeaderOrigin, origin.Header())
	if len(m.DedupID) > 0 { // the subscriber's queue measures its deduplication window between these times
		published, _ := m.Headers.Get(record.HeaderPublished)
		sqsqueue.SetHeader(deadLetter, record.HeaderPublished, cmp.Or(published, strconv.FormatInt(int64(m.Created), 10)))
	}
	// A raw message from a native producer may have no room for these headers. It then gets a new MessageId from a redrive.
	if queue.ValidateHeaders("headers", deadLetter.Headers) != nil {
		delete(deadLetter.Headers, snsmsg.HeaderOrigin)
		delete(deadLetter.Headers, record.HeaderPublished)
	}
	keepName(deadLetter, m)
}

// originOf returns the origin of a returned dead letter. It ignores the header on other messages, whose producers may have
// set it.
func originOf(m *trigger.Message) (_ snsmsg.Origin, ok bool) {
	if !trigger.IsReturnedDeadLetter(m) {
		return snsmsg.Origin{}, false
	}
	return snsmsg.OriginOf(m.Headers)
}

// restoreNotification returns the notification from which a returned dead letter was made.
func restoreNotification(m *trigger.Message, index int) notification {
	content, source := snsmsg.Decode(m.Headers, m.Body), new(*m)
	if origin, ok := originOf(m); ok {
		content = origin.Restore(content)
		source.Created, source.Key, source.DedupID = origin.Published, origin.Group, origin.DedupID
	}
	return newNotification(content, source, index)
}
