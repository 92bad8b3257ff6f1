package produce

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Prepare makes the append of one small message, for a caller that commits it in a transaction of its own. The append carries
// the payload, so nothing is stored before that. The message is not delayed. Errors: as for a message of Produce; TooLarge if it
// does not fit a payload record.
func (s *Service) Prepare(m *topics.Map, message Message) (record.Append, error) {
	c := &call{Service: s, topic: m, nonce: s.IDs.Nonce(), created: s.Clock.Millis(), times: m.Topic.Config.Times().Plain()}
	if err := c.barred(); err != nil {
		return record.Append{}, err
	}
	if err := c.planMessages(Request{Messages: []Message{message}}); err != nil {
		return record.Append{}, err
	}
	if err := c.firstError(); err != nil {
		return record.Append{}, err
	}
	if len(c.object) > queue.InlinePayloadBytes {
		return record.Append{}, queue.TooLarge("message", queue.InlinePayloadBytes, int64(len(c.object)))
	}
	parts, _ := c.destinations()
	c.own(parts, nil)
	payload := &record.Payload{ID: c.payloadID(), Data: c.object}
	c.place(payload.ID, true)
	commit, _ := c.commitOf(c.shares(parts)[0])
	return record.Append{
		Segment: commit.Segment.ID, Epoch: commit.Segment.Epoch, FenceEpoch: commit.FenceEpoch, Refs: commit.Refs, Buckets: commit.Buckets,
		At: c.created, Deadline: c.created.Add(queue.CommitTimeout), Payload: payload,
	}, nil
}

// AfterCommit does what follows a commit, given the result of a prepared append.
func (s *Service) AfterCommit(ctx context.Context, m *topics.Map, result meta.Result) {
	s.Hub.Signal(m.ID())
	if s.Produced != nil {
		s.Produced(m.ID(), 1)
	}
	s.Log.AfterAppend(ctx, []meta.Result{result})
}
