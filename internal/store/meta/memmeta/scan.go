package memmeta

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

var _ meta.Scanner = (*Store)(nil)

// Scan implements meta.Scanner.
func (s *Store) Scan(ctx context.Context, after meta.Key, limit int) (found []meta.Scanned, more bool, err error) {
	if err := meta.Canceled(ctx, "scan records"); err != nil {
		return nil, false, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, pk := range slices.Sorted(maps.Keys(s.partitions)) {
		if pk < after.PK {
			continue
		}
		p := s.partitions[pk]
		for _, sk := range p.sks {
			if pk == after.PK && sk <= after.SK {
				continue
			}
			if len(found) == limit {
				return found, true, nil
			}
			found = append(found, meta.Scanned{Key: meta.Key{PK: pk, SK: sk}, Item: *p.items[sk].item})
		}
	}
	return found, false, nil
}
