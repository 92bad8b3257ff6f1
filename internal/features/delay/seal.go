package delay

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Seal seals a topic completely. After topics.Service.MarkSealed it promotes what is due. With
// deadLetter, it moves the messages that are not due to the dead-letter topic of each subscription. If it is
// interrupted, the next call or the leader continues.
//
// Errors: as for topics.Service.MarkSealed. If a dead-letter topic becomes unusable meanwhile (Invalid), the topic is
// still sealed, and its messages wait until they can be moved or are due.
func (s *Service) Seal(ctx context.Context, name string, deadLetter bool) (topics.Status, error) {
	st, err := s.Topics.MarkSealed(ctx, name, deadLetter)
	if err != nil {
		return topics.Status{}, err
	}
	if st.Topic.Pending == "" {
		return st, nil
	}
	_, _, err = s.drain(ctx, st.Map, quota{})
	for more := true; more && err == nil; {
		more, err = s.continueSeal(ctx, st.Map)
	}
	if err != nil {
		return topics.Status{}, queue.Unsure(err, true)
	}
	if after, err := s.Topics.Status(ctx, name); err == nil && after.ID() == st.ID() {
		return after, nil
	}
	return st, nil // also shows the topic as sealed, but has older counts
}

// continueSeal runs the topic's pending steps and, if the seal asks for it, one pass of dead-lettering. more says that
// further messages may have to be moved.
func (s *Service) continueSeal(ctx context.Context, m *catalog.Map) (more bool, err error) {
	t, err := s.Topics.RunPendingSteps(ctx, m)
	if err != nil || t.Pending != record.StepDrain || !t.DeadLetterDelayed {
		return false, err
	}
	if m, err = s.Catalog.Refresh(ctx, m); err != nil || m.Topic.Closed() || !m.Topic.DeadLetterDelayed {
		return false, err
	}
	return s.deadLetter(ctx, m)
}

// closeIfDone seals the heads of a sealed topic in which no message seems to be waiting any more.
func (s *Service) closeIfDone(ctx context.Context, m *catalog.Map) (err error) {
	if t := m.Topic; t.Pending == record.StepDrain || t.Pending == record.StepSealHeads && s.Clock.Millis() >= t.TakeOverAt() {
		_, err = s.Topics.RunPendingSteps(ctx, m)
	}
	return err
}

// takeOver continues a seal or fence for the leader. next is when to continue again, or 0 if there is no need.
func (s *Service) takeOver(ctx context.Context, m *catalog.Map) (next queue.Millis, _ error) {
	more, err := s.continueSeal(ctx, m)
	e, ok := errors.AsType[*queue.Error](err)
	switch {
	case ok && (e.Field == "delayed" || e.Code == queue.CodeTopicNotFound):
		return 0, nil // a retry cannot help; the repair scan continues once the owner has fixed the cause
	case more && err == nil:
		return s.Clock.Millis(), nil
	}
	return 0, err
}
