package readers

import (
	"context"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// UpdateAdvisory changes the advisory section of a group by compare-and-swap. change gets a copy of the record, and may be called
// more than once. The caller must have checked that the format level is at least record.FormatAdvisory.
//
// Errors: NotFound with CodeGroupNotFound; those of change; store errors.
func (s *Service) UpdateAdvisory(ctx context.Context, m *topics.Map, name string, change func(*record.ReaderGroup) error) error {
	key := record.ReaderGroupKey(m.ID(), name)
	_, err := meta.Update(ctx, s.Meta, s.IDs, key, func(old *record.ReaderGroup) (*record.ReaderGroup, error) {
		if old.Deleted != 0 {
			return nil, meta.NotFound(key)
		}
		next := *old
		if err := change(&next); err != nil || next.Advisory == old.Advisory {
			return old, err
		}
		next.Epoch++
		return &next, nil
	})
	if queue.Is(err, queue.KindNotFound) {
		return noGroup(name)
	}
	return err
}
