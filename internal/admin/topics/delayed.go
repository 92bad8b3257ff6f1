package topics

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// hasDelayed reports whether the topic has any delayed message. An edit may move a message to a part of the index that
// was already scanned. Its Redirect record never moves, so those are scanned afterwards.
func (s *Service) hasDelayed(ctx context.Context, t *record.Topic) (bool, error) {
	const page = 16 // the first record usually decides
	for shard := range max(t.DelayShards, 1) {
		entries := meta.Range{PK: record.DelayedPK(t.ID, shard), To: record.DelayedEnd, Limit: page}
		for d, err := range meta.Records[*record.Delayed](ctx, s.meta, entries) {
			if _, damaged := meta.AsDamaged(err); damaged {
				return true, nil // its messages wait until it is restored or discarded
			}
			// A seal also waits for purged entries to be removed, because nothing would remove them afterwards.
			if err != nil || len(d.Removed) < len(d.Slots) && (!t.Purged(d) || t.Pending == record.StepDrain) {
				return true, err
			}
		}
	}
	for f, err := range meta.Records[*record.Redirect](ctx, s.meta, meta.Range{PK: record.RedirectPK(t.ID)}) {
		if err != nil || f.Entry != "" {
			return true, err
		}
	}
	return false, nil
}

// expiredDelayedInterval is the minimum time between two updates of a topic's record.ExpiredDelayed, across all processes.
const expiredDelayedInterval = 10 * time.Second

// NoteExpiredDelayed adds to the topic's record.ExpiredDelayed, unless that has just been updated.
func (s *Service) NoteExpiredDelayed(ctx context.Context, m *catalog.Map, messages uint64) error {
	now := s.clock.Millis()
	isRecent := func(t *record.Topic) bool { return now < t.ExpiredDelayed(now).Last.Add(expiredDelayedInterval) }
	if isRecent(m.Topic) {
		return nil
	}
	defer s.catalog.Invalidate(m.Name)
	_, err := meta.Update(ctx, s.meta, s.ids, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.State == record.TopicDeleting || isRecent(old) {
			return old, nil
		}
		topic := *old // Modified stays, because no setting changes
		return &topic, topic.AddExpiredDelayed(messages, now)
	})
	return err
}
