package compact

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TopicState is what the leader has just read of a topic.
type TopicState struct {
	Topic *record.Topic
	// Retained is nil if the topic has no retention and nothing can have been dropped.
	Retained *record.Retained
	// Messages counts the stored messages.
	Messages uint64
	// OldestUnfinished is when the oldest message that some subscription has not finished became visible, or 0 if there is none.
	// PreviousOldestUnfinished is that time as of this process's previous visit, or 0.
	OldestUnfinished, PreviousOldestUnfinished queue.Millis
}

// Visit tells the compactor of a topic that is active, has unfinished messages, or has been reached by the repair scan. It
// returns when the topic needs another visit, or 0.
func (s *Service) Visit(context.Context, TopicState) (next queue.Millis, _ error) {
	return 0, nil
}
