package delay

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// settleAfter is how long a step of a seal or fence is left to the call that began it.
const settleAfter = 10 * time.Second

// Seal is topics.Service.Seal with all that follows from it: it promotes what is due, with deadLetter moves what is not to the
// dead-letter topic of each subscription, and wakes those who wait for messages. If it is interrupted, the next call or the
// backstop continues.
//
// Errors: as topics.Service.Seal. If a dead-letter topic becomes unusable meanwhile (Invalid), the topic is sealed all the same,
// and its messages wait until they can be moved or are due.
func (s *Service) Seal(ctx context.Context, name string, deadLetter bool) (topics.Status, error) {
	st, err := s.Topics.MarkSealed(ctx, name, deadLetter)
	if err != nil {
		return topics.Status{}, err
	}
	if s.Hub.Signal(st.ID()); st.Topic.Pending == "" {
		return st, nil
	}
	_, _, err = s.finish(ctx, st.Map, slice{})
	for more := true; more && err == nil; {
		more, err = s.moveAndSettle(ctx, st.Map)
	}
	if err != nil {
		return topics.Status{}, queue.Unsure(err, true)
	}
	if after, err := s.Topics.Status(ctx, name); err == nil && after.ID() == st.ID() {
		return after, nil
	}
	return st, nil // sealed, too, with earlier counts
}

// moveAndSettle takes a turn at what is pending of a topic. more says that there may be further dead letters.
func (s *Service) moveAndSettle(ctx context.Context, m *topics.Map) (more bool, err error) {
	t, err := s.settle(ctx, m)
	if err != nil || t.Pending != record.StepDrain || !t.DeadLetterDelayed {
		return false, err
	}
	if m, err = s.Topics.Refresh(ctx, m); err != nil || m.Topic.Closed() || !m.Topic.DeadLetterDelayed {
		return false, err
	}
	return s.deadLetter(ctx, m)
}

// settle is topics.Service.Settle, and wakes those who wait if the topic has ended.
func (s *Service) settle(ctx context.Context, m *topics.Map) (*record.Topic, error) {
	t, err := s.Topics.RunPendingSteps(ctx, m)
	if err == nil && t.Closed() && m.Topic.Pending != "" {
		s.Hub.Signal(m.ID())
	}
	return t, err
}

// closeIfDone closes the heads of a sealed topic in which nothing seems to wait any more.
func (s *Service) closeIfDone(ctx context.Context, m *topics.Map) (err error) {
	if t := m.Topic; t.Pending == record.StepDrain || t.Pending == record.StepSealHeads && s.Clock.Millis() >= t.Modified.Add(settleAfter) {
		_, err = s.settle(ctx, m)
	}
	return err
}

// takeOver continues a seal or fence for the backstop. next is when to come again; 0 for never.
func (s *Service) takeOver(ctx context.Context, m *topics.Map) (next queue.Millis, _ error) {
	more, err := s.moveAndSettle(ctx, m)
	e, ok := errors.AsType[*queue.Error](err)
	switch {
	case ok && (e.Field == "delayed" || e.Code == queue.CodeTopicNotFound):
		return 0, nil // nothing that a retry would mend; reviews find it when its owner has
	case more && err == nil:
		return s.Clock.Millis(), nil
	}
	return 0, err
}
