package delay

import (
	"context"

	"github.com/spillway-mq/spillway/pkg/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/pkg/segment"
)

// A message whose time to live ends before its delay stays in the index until it is due, and must not leave it any other way.

func (m *Message) expired(now queue.Millis) bool { return m.Expires != 0 && m.Expires <= now }

// expiredIn returns the positions of the expired messages in an entry of which only some have expired. It reads the batch's index
// only for such an entry. If the index is gone or damaged, no message counts as expired.
func (s *Service) expiredIn(ctx context.Context, e *meta.Delayed, now queue.Millis) (map[int]bool, error) {
	if e.Ref.Kind != meta.RefBatch || !e.Ref.PartlyExpired(now) || e.Ref.Expired(now) {
		return nil, nil
	}
	index, _, err := s.Log.Index(ctx, &e.Ref)
	switch {
	case queue.Is(err, queue.KindNotFound), queue.Is(err, queue.KindCorrupt):
		return nil, nil
	case err != nil:
		return nil, err
	}
	expired := make(map[int]bool)
	for i, entry := range index.EntriesOf(int(e.Ref.First), int(e.Ref.Count)) {
		if at := segment.ExpiryOf(&e.Ref, &entry.Record); at != 0 && at <= now {
			expired[i-int(e.Ref.First)] = true
		}
	}
	return expired, nil
}
