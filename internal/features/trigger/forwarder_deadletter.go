package trigger

import (
	"strconv"

	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// deliveryFailure is what the dead letters of one step have in common. It is zero for other messages.
type deliveryFailure struct {
	reason   string
	attempts uint32
}

func (item stepItem) failure() deliveryFailure {
	if item.DeadLetterReason == "" {
		return deliveryFailure{}
	}
	return deliveryFailure{item.DeadLetterReason, item.source.Attempt}
}

// deadLetterHeaders returns the headers that say where and why dead letters have failed.
func (f *Forwarder) deadLetterHeaders(failure deliveryFailure) batch.Headers {
	const noTopics = record.Scope(record.HiddenName) // the dead-letter queue may belong to another tenant
	return batch.Headers(nil).Merge(map[string]string{
		queue.HeaderDeadReason:       truncateReason(noTopics.RedactText(failure.reason)),
		queue.HeaderDeadSourceTopic:  f.Source.Name,
		queue.HeaderDeadSubscription: f.sub.Name,
		queue.HeaderDeadAttempts:     strconv.FormatUint(uint64(failure.attempts), 10),
		queue.HeaderDeadMoved:        f.service.Clock.Millis().String(),
		move.HeaderSNSTopic:          string(f.Source.ID()),
	})
}

// IsReturnedDeadLetter reports whether a message is the dead letter of an Output, which a redrive has returned to its
// subscription. Producers cannot imitate such a message.
func IsReturnedDeadLetter(m *Message) bool {
	return m.loc.Ref != nil && move.SNSTopic(m.loc.Ref) != "" && segment.TargetSubscription(m.loc.Ref) != ""
}
