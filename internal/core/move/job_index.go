package move

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// indexDeadLetters returns the ops that tell lookups of results that messages were dead-lettered. There are none for a
// subscription without lookups.
func (s *Mover) indexDeadLetters(from Source, msgs []Message) []meta.Op {
	if from.Subscription.ResultLookup == 0 {
		return nil
	}
	jobs := make([]record.IndexedJob, len(msgs))
	for i := range msgs {
		jobs[i].Position = uint64(msgs[i].Offset)
	}
	index := record.NewResultIndex(from.Subscription, from.Segment.ID, s.Clock.Millis())
	index.Outcome = record.JobsDeadLettered
	return index.Puts(jobs, s.IDs)
}
