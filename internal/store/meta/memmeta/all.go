package memmeta

import (
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
)

// All gives every record, in the order of the keys, for tests that check for leftovers.
func (s *Store) All() []meta.Item {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var out []meta.Item
	for _, pk := range slices.Sorted(maps.Keys(s.partitions)) {
		p := s.partitions[pk]
		for _, sk := range p.sks {
			out = append(out, *p.items[sk].item)
		}
	}
	return out
}
