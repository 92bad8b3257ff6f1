// Package overlaymeta is a copy-on-write view of a metadata store, for dry runs. It reads the records of a base store
// and keeps all writes in memory.
//
// The base is never written; its interface has no method for that. A record that the overlay has written or deleted
// hides the base's record from then on. The view is not a snapshot, because all other records follow the base. Records
// are not durable and do not expire.
package overlaymeta

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Base is the part of meta.Store that an overlay reads.
type Base interface {
	GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error)
	Query(ctx context.Context, q meta.Range) (meta.Page, error)
}

// Store implements meta.Store.
type Store struct {
	base Base

	mu sync.RWMutex // guards changes; a transaction holds it from its reads to its writes
	// changes is indexed by partition and sort key. An item without a Record is a deletion.
	changes map[string]map[string]meta.Item
}

var _ meta.Store = (*Store)(nil)

// New returns an overlay without changes.
func New(base Base) *Store {
	return &Store{base: base, changes: make(map[string]map[string]meta.Item)}
}

// Get implements meta.Store.
func (s *Store) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	items, err := s.GetAll(ctx, []meta.Key{key})
	switch {
	case err != nil:
		return meta.Item{}, err
	case items[0].Record == nil:
		return meta.Item{}, meta.NotFound(key)
	}
	return items[0], nil
}

// GetAll implements meta.Store.
func (s *Store) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.read(ctx, keys)
}

// read requires mu. It leaves the validation of keys and context to the base.
func (s *Store) read(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	items, err := s.base.GetAll(ctx, keys)
	if err != nil {
		return nil, err
	}
	for i, key := range keys {
		if item, changed := s.changes[key.PK][key.SK]; changed {
			items[i] = item
		}
	}
	return items, nil
}

// Query implements meta.Store.
func (s *Store) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for {
		page, err := s.base.Query(ctx, q)
		if err != nil {
			return meta.Page{}, err
		}
		// Changes beyond the base's page belong to a later page, after the records that the base has in between.
		covered := q
		if n := len(page.Items); page.More && n > 0 {
			if last := page.Items[n-1].Record.Key().SK; q.Reverse {
				covered.From, q.To = last, last
			} else {
				covered.To, q.From = meta.After(last), meta.After(last)
			}
		}
		items := s.merge(page.Items, covered)
		switch {
		case len(items) > q.Limit:
			return meta.Page{Items: items[:q.Limit], More: true}, nil
		case len(items) > 0 || !page.More: // callers continue after the last item, so a page with More needs one
			return meta.Page{Items: items, More: page.More}, nil
		}
	}
}

// merge applies the changes within a range to the base's items of that range.
func (s *Store) merge(items []meta.Item, within meta.Range) []meta.Item {
	changes := s.changes[within.PK]
	merged := slices.DeleteFunc(slices.Clone(items), func(item meta.Item) bool {
		_, changed := changes[item.Record.Key().SK]
		return changed
	})
	for sk, item := range changes {
		if item.Record != nil && sk >= within.From && (within.To == "" || sk < within.To) {
			merged = append(merged, item)
		}
	}
	slices.SortFunc(merged, func(a, b meta.Item) int { return strings.Compare(a.Record.Key().SK, b.Record.Key().SK) })
	if within.Reverse {
		slices.Reverse(merged)
	}
	return merged
}

// Apply implements meta.Store.
func (s *Store) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	results, err := s.Transact(ctx, []meta.Op{op})
	if err != nil {
		return meta.Result{}, err
	}
	return results[0], nil
}

// Transact implements meta.Store.
func (s *Store) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := driver.ValidateTransaction(ops); err != nil {
		return nil, err
	}
	keys := make([]meta.Key, len(ops))
	for i, op := range ops {
		keys[i] = op.Target()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	found, err := s.read(ctx, keys)
	if err != nil {
		return nil, err
	}
	results, frames := make([]meta.Result, len(ops)), make(map[meta.Key][]byte)
	for i, op := range ops {
		if results[i], err = evaluate(op, found[i], frames); err != nil {
			return nil, driver.WithIndex(err, i)
		}
	}
	return results, s.commit(frames)
}

// evaluate adds the records that op writes to frames, in their stored form. A nil frame is a deletion.
func evaluate(op meta.Op, found meta.Item, frames map[meta.Key][]byte) (meta.Result, error) {
	var current *meta.Item
	if found.Record != nil {
		current = &found
	}
	effect, err := driver.Evaluate(op, current, nil, nil)
	if err != nil {
		return meta.Result{}, err
	}
	if effect.Changed {
		frames[op.Target()] = effect.Frame
	}
	if a, ok := op.(record.Append); ok && a.Payload != nil {
		frames[a.Payload.Key()], err = record.Encode(nil, &meta.Item{Record: a.Payload})
	}
	return effect.Result, err
}

// commit keeps decoded copies, which share no memory with the caller's records.
func (s *Store) commit(frames map[meta.Key][]byte) (err error) {
	items := make(map[meta.Key]meta.Item, len(frames))
	for key, frame := range frames {
		items[key] = (meta.Item{})
		if frame == nil {
			continue
		}
		if items[key], err = record.Decode(key, frame); err != nil {
			return err
		}
	}
	for key, item := range items {
		if s.changes[key.PK] == nil {
			s.changes[key.PK] = make(map[string]meta.Item)
		}
		s.changes[key.PK][key.SK] = item
	}
	return nil
}

// Barrier implements meta.Store.
func (*Store) Barrier() meta.Barrier { return nil }
