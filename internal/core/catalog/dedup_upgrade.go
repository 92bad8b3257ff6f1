package catalog

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// upgradeSlack covers the processes of an older version that still run, and the retries of their requests.
const upgradeSlack = queue.ProducerWindow + 10*time.Minute

// NoteQueueWideDedupEnd gives an older job queue its record.Topic.QueueWideDedupEnd, unless it has one.
func (s *Service) NoteQueueWideDedupEnd(ctx context.Context, m *Map) error {
	defer s.cache.invalidateID(m.ID())
	_, err := meta.Update(ctx, s.meta, s.ids, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.QueueWideDedupEnd() != 0 || old.State == record.TopicDeleting {
			return old, nil
		}
		next := *old // Modified stays, because no setting changes
		next.NoteQueueWideDedupEnd(s.clock.Millis().Add(old.Config.DedupWindow + upgradeSlack))
		return &next, nil
	})
	return err
}
