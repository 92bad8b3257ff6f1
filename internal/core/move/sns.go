package move

import (
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// HeaderSNSTopic has the ID of the topic whose SNS subscriber wrote a dead letter. Such a dead letter is a new message
// rather than a moved one, so it has no queue.HeaderDeadSourceID. Later moves keep this header.
const HeaderSNSTopic = "sqs:sns-topic"

// SNSTopic returns the HeaderSNSTopic of a ref, or "". It ignores an uploaded body, whose producer chooses the ref's headers.
func SNSTopic(ref *record.Ref) queue.TopicID {
	if ref.Kind != record.RefBatch {
		return ""
	}
	id, _ := batch.Headers(ref.Headers).Get(HeaderSNSTopic)
	return queue.TopicID(id)
}

// FailedInSNS reports whether a dead letter's headers describe the failure of an SNS subscriber. That ends if a consumer
// of the dead-letter queue dead-letters the message again.
func FailedInSNS(headers batch.Headers) bool {
	_, fromSNS := headers.Get(HeaderSNSTopic)
	_, moved := headers.Get(queue.HeaderDeadSourceID)
	return fromSNS && !moved
}
