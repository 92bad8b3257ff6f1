// Package memmeta implements the metadata store in memory, for tests, the simulator and servers that need no
// durability.
//
// Results are decoded from the stored form, so that tests notice anything that the codec loses. They depend only on the
// sequence of calls, not on clocks, randomness or map order.
//
// The store also detects callers that violate the contract. It reports a violation and fails the op if a caller has
// modified a record that it read, or would change the content of an immutable record. Payloads are immutable, and so
// are pages except under the compactor's compare-and-swap.
package memmeta

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxPageBytes ends a page of a query early, as DynamoDB does, so that tests exercise short pages.
const maxPageBytes = 1 << 20

// Reporter is notified of contract violations. *testing.T implements it.
type Reporter interface {
	Errorf(format string, args ...any)
}

// Store implements meta.Store.
type Store struct {
	reporter Reporter

	mu         sync.RWMutex // guards partitions
	partitions map[string]*partition
}

type partition struct {
	sks   []string // sorted
	items map[string]*entry
}

type entry struct {
	item  *meta.Item
	frame []byte
	// err is set by Damage. item must then not be returned.
	err error
}

// read returns the result of decoding the entry.
func (e *entry) read() (meta.Item, error) {
	if e.err != nil {
		return meta.Item{}, e.err
	}
	return *e.item, nil
}

var _ meta.Store = (*Store)(nil)

// New returns an empty store. If reporter is nil, a violation only fails its op.
func New(reporter Reporter) *Store {
	return &Store{reporter: reporter, partitions: make(map[string]*partition)}
}

// Get implements meta.Store.
func (s *Store) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if err := cmp.Or(driver.ValidateKey(key), meta.Canceled(ctx, "get record")); err != nil {
		return meta.Item{}, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if e := s.find(key); e != nil {
		return e.read()
	}
	return meta.Item{}, meta.NotFound(key)
}

// GetAll implements meta.Store.
func (s *Store) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if err := cmp.Or(driver.ValidateKeys(keys), meta.Canceled(ctx, "get records")); err != nil {
		return nil, err
	}
	out := make([]meta.Item, len(keys))
	s.mu.RLock()
	defer s.mu.RUnlock()
	for i, key := range keys {
		if e := s.find(key); e != nil {
			if e.err != nil {
				return nil, e.err
			}
			out[i] = *e.item
		}
	}
	return out, nil
}

// Query implements meta.Store. A page ends early once it holds 1 MB.
func (s *Store) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if err := cmp.Or(driver.ValidateRange(q), meta.Canceled(ctx, "query records")); err != nil {
		return meta.Page{}, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	p := s.partitions[q.PK]
	if p == nil {
		return meta.Page{}, nil
	}
	lo, _ := slices.BinarySearch(p.sks, q.From)
	hi := len(p.sks)
	if q.To != "" {
		hi, _ = slices.BinarySearch(p.sks, q.To)
	}
	var page meta.Page
	size := 0
	for ; lo < hi; lo++ {
		if len(page.Items) == q.Limit || size > maxPageBytes {
			page.More = true
			break
		}
		sk := p.sks[lo]
		if q.Reverse {
			hi--
			lo--
			sk = p.sks[hi]
		}
		item, err := p.items[sk].read()
		if err := driver.AddToPage(&page, q, item, err); err != nil {
			return meta.Page{}, err
		}
		size += item.Size
	}
	return page, nil
}

// Apply implements meta.Store.
func (s *Store) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if err := driver.ValidateOp(op); err != nil {
		return meta.Result{}, err
	}
	if err := meta.Canceled(ctx, op.Name()); err != nil {
		return meta.Result{}, err
	}
	results, err := s.change([]meta.Op{op})
	if err != nil {
		return meta.Result{}, err
	}
	return results[0], nil
}

// Transact implements meta.Store.
func (s *Store) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := cmp.Or(driver.ValidateTransaction(ops), meta.Canceled(ctx, "transact")); err != nil {
		return nil, err
	}
	return s.change(ops)
}

// write is the new state of one record. A nil frame deletes it.
type write struct {
	key   meta.Key
	frame []byte
}

func (s *Store) change(ops []meta.Op) ([]meta.Result, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var writes []write
	results := make([]meta.Result, len(ops))
	for i, op := range ops {
		res, ws, err := s.evaluate(op)
		if err != nil {
			return nil, driver.WithIndex(err, i)
		}
		results[i] = res
		writes = append(writes, ws...)
	}
	decoded := make([]*entry, len(writes))
	for i, w := range writes {
		if w.frame == nil {
			continue
		}
		item, err := record.Decode(w.key, w.frame)
		if err != nil {
			return nil, err
		}
		decoded[i] = &entry{item: &item, frame: w.frame}
	}
	for i, w := range writes {
		s.set(w.key, decoded[i])
	}
	for i, op := range ops {
		if e := s.find(op.Target()); e != nil {
			results[i].Item = *e.item
		}
	}
	return results, nil
}

// evaluate computes the writes of op without applying them.
func (s *Store) evaluate(op meta.Op) (meta.Result, []write, error) {
	key := op.Target()
	old := s.find(key)
	var cur *meta.Item
	if old != nil && old.err != nil {
		var err error
		if cur, err = driver.PlaceholderFor(op, old.err); err != nil {
			return meta.Result{}, nil, err
		}
		old = nil // its content is gone, so it cannot be compared
	} else if old != nil {
		cur = old.item
		if frame, err := record.Encode(nil, cur); err != nil || !bytes.Equal(frame, old.frame) {
			return meta.Result{}, nil, s.violation(key, "a caller has modified a record that it read")
		}
	}
	effect, err := driver.Evaluate(op, cur, nil, nil)
	if err != nil {
		return meta.Result{}, nil, err
	}
	var writes []write
	if a, ok := op.(record.Append); ok && a.Payload != nil {
		w, err := s.putPayload(a.Payload)
		if err != nil {
			return meta.Result{}, nil, err
		}
		writes = append(writes, w...)
	}
	if !effect.Changed {
		return effect.Result, writes, nil
	}
	if put, ok := op.(meta.Put); ok && old != nil {
		if err := s.checkImmutable(put, old); err != nil {
			return meta.Result{}, nil, err
		}
	}
	return effect.Result, append(writes, write{key, effect.Frame}), nil
}

func (s *Store) putPayload(p *record.Payload) ([]write, error) {
	frame, err := record.Encode(nil, &meta.Item{Record: p})
	if err != nil {
		return nil, err
	}
	if old := s.find(p.Key()); old != nil {
		if have, ok := old.item.Record.(*record.Payload); !ok || !bytes.Equal(have.Data, p.Data) {
			return nil, s.violation(p.Key(), "a payload's ID was reused for different bytes")
		}
		return nil, nil
	}
	return []write{{p.Key(), frame}}, nil
}

func (s *Store) checkImmutable(put meta.Put, old *entry) error {
	kind := put.Record.Kind()
	swap := put.If != meta.Any() && put.If != meta.Present()
	if kind != meta.KindPayload && (kind != meta.KindPage || swap) {
		return nil
	}
	same, err := record.Encode(nil, &meta.Item{Record: put.Record, Version: old.item.Version})
	if err != nil {
		return err
	}
	if !bytes.Equal(same, old.frame) {
		return s.violation(put.Target(), "an immutable record was replaced with different content")
	}
	return nil
}

func (s *Store) violation(key meta.Key, what string) error {
	if s.reporter != nil {
		s.reporter.Errorf("memmeta: %s: %s", key, what)
	}
	return &queue.Error{Op: "change record", Subject: key.String(), Kind: queue.KindInternal, Message: what}
}

// Sweep removes the records that have expired at now, and returns their number. The store never sweeps by itself, so
// that tests stay deterministic.
func (s *Store) Sweep(now queue.Millis) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	var expired []meta.Key
	for _, p := range s.partitions {
		for _, e := range p.items {
			r, ok := e.item.Record.(meta.Expiring)
			if ok && r.ExpiresAt() != 0 && r.ExpiresAt() <= now {
				expired = append(expired, r.Key())
			}
		}
	}
	for _, k := range expired {
		s.set(k, nil)
	}
	return len(expired)
}

// Damage flips a bit of an existing record, for tests. All still returns its former content.
func (s *Store) Damage(key meta.Key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.find(key)
	e.frame = bytes.Clone(e.frame)
	e.frame[len(e.frame)-1] ^= 1
	_, e.err = record.Decode(key, e.frame)
}

// Clone returns an independent store with the same records.
func (s *Store) Clone() *Store {
	s.mu.RLock()
	defer s.mu.RUnlock()
	clone := New(s.reporter)
	for pk, p := range s.partitions {
		for _, sk := range p.sks {
			clone.set(meta.Key{PK: pk, SK: sk}, new(*p.items[sk]))
		}
	}
	return clone
}

// Len returns the number of records.
func (s *Store) Len() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	n := 0
	for _, p := range s.partitions {
		n += len(p.sks)
	}
	return n
}

func (s *Store) find(key meta.Key) *entry {
	if p := s.partitions[key.PK]; p != nil {
		return p.items[key.SK]
	}
	return nil
}

// set stores e under key, or deletes the record if e is nil.
func (s *Store) set(key meta.Key, e *entry) {
	p := s.partitions[key.PK]
	if p == nil {
		if e == nil {
			return
		}
		p = &partition{items: make(map[string]*entry)}
		s.partitions[key.PK] = p
	}
	i, found := slices.BinarySearch(p.sks, key.SK)
	switch {
	case e != nil && !found:
		p.sks = slices.Insert(p.sks, i, key.SK)
		p.items[key.SK] = e
	case e != nil:
		p.items[key.SK] = e
	case found:
		p.sks = slices.Delete(p.sks, i, i+1)
		delete(p.items, key.SK)
		if len(p.sks) == 0 {
			delete(s.partitions, key.PK)
		}
	}
}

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
			item, err := p.items[sk].read()
			found = append(found, meta.Scanned{Key: meta.Key{PK: pk, SK: sk}, Item: item, Err: err})
		}
	}
	return found, false, nil
}

// All returns every record in key order, for tests that check for leftovers.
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

// Barrier implements meta.Store.
func (*Store) Barrier() meta.Barrier { return nil }
