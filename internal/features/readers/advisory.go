package readers

import (
	"context"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SetMaxLatency declares a group's max_latency in seconds. 0 restores the default.
//
// Errors: Invalid; those of Status.
func (s *Service) SetMaxLatency(ctx context.Context, topic, name string, seconds float64) error {
	d, err := topics.ParseMaxLatency(seconds)
	if err != nil {
		return err
	}
	m, err := s.Catalog.Reload(ctx, topic)
	if err != nil {
		return err
	}
	err = s.UpdateAdvisory(ctx, m, name, func(g *record.ReaderGroup) error { return g.SetMaxLatency(d) })
	if err == nil {
		s.announce(ctx, m, false)
	}
	return err
}

// UpdateAdvisory changes the advisory section of a group by compare-and-swap. change gets a copy of the record, and may be called
// more than once.
//
// Errors: NotFound with CodeGroupNotFound; those of change; store errors.
func (s *Service) UpdateAdvisory(ctx context.Context, m *catalog.Map, name string, change func(*record.ReaderGroup) error) error {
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
