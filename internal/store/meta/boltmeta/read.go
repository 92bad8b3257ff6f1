package boltmeta

import (
	"cmp"
	"context"
	"slices"
	"strings"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxPageBytes is the size at which a page of results ends early.
const maxPageBytes = 4 << 20

// Get implements meta.Store.
func (s *Store) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	const op = "get record"
	if err := driver.ValidateKey(key); err != nil {
		return meta.Item{}, err
	}
	if err := meta.Canceled(ctx, op); err != nil {
		return meta.Item{}, err
	}
	hot := cacheable(key)
	var revision uint64
	if hot && !s.queue.closed.Load() {
		item, g, ok := s.cache.get(key)
		if ok {
			return item, nil
		}
		revision = g
	}
	var item meta.Item
	err := s.view(ctx, op, func(b buckets) error {
		data := b.get(key)
		if data == nil {
			return cmp.Or(b.confirmAbsent(key), meta.NotFound(key))
		}
		var err error
		item, err = record.Decode(key, data)
		return err
	})
	if err == nil && hot {
		s.cache.fill(key, item, revision)
	}
	return item, err
}

// GetAll implements meta.Store.
func (s *Store) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	const op = "get records"
	if err := driver.ValidateKeys(keys); err != nil {
		return nil, err
	}
	if err := meta.Canceled(ctx, op); err != nil {
		return nil, err
	}
	out := make([]meta.Item, len(keys))
	err := s.view(ctx, op, func(b buckets) error {
		for i, key := range keys {
			data := b.get(key)
			if data == nil {
				if err := b.confirmAbsent(key); err != nil {
					return err
				}
				continue
			}
			var err error
			if out[i], err = record.Decode(key, data); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// Query implements meta.Store. A page ends early once it holds 4 MB.
func (s *Store) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	const op = "query records"
	if err := driver.ValidateRange(q); err != nil {
		return meta.Page{}, err
	}
	if err := meta.Canceled(ctx, op); err != nil {
		return meta.Page{}, err
	}
	var page meta.Page
	err := s.view(ctx, op, func(b buckets) error {
		var err error
		page, err = query(b, q)
		return err
	})
	return page, err
}

// query reads a range. The payloads bucket is ordered by ID alone, for fast writes, so query skips the records of other
// shards there.
func query(b buckets, q meta.Range) (meta.Page, error) {
	s := span{inRecords, q.PK + "\x00" + q.From, q.PK + "\x01", q.Reverse}
	switch {
	case strings.HasPrefix(q.PK, payloadPrefix):
		s = span{inPayloads, q.From, q.To, q.Reverse}
	case q.To != "":
		s.hi = q.PK + "\x00" + q.To
	}
	start := s.lo
	if q.Reverse {
		start = s.hi
	}
	if err := b.checkSearch(s.bucket, start); err != nil {
		return meta.Page{}, err
	}
	var page meta.Page
	size, previous := 0, ""
	for k, v := range b.walk(s) {
		if key, _ := keyAt(s.bucket, k); key.PK != q.PK {
			continue
		}
		if previous != "" && (k < previous) != q.Reverse { // the next page could repeat or skip records
			return meta.Page{}, &queue.Error{Op: "query records", Subject: q.PK, Kind: queue.KindCorrupt, Message: "a key is damaged"}
		}
		if len(page.Items) == q.Limit || size > maxPageBytes {
			page.More = true
			break
		}
		_, item, err := decodeAt(s.bucket, k, v, q.Known)
		if err := driver.AddToPage(&page, q, item, err); err != nil {
			return meta.Page{}, err
		}
		size, previous = size+len(v), k
	}
	page.Items = slices.Clip(page.Items)
	return page, nil
}

// view runs fn in a read transaction that sees only published data.
func (s *Store) view(ctx context.Context, op string, fn func(buckets) error) error {
	s.dbMu.RLock()
	defer s.dbMu.RUnlock()
	if s.db == nil {
		return &queue.Error{Op: op, Subject: s.path, Kind: queue.KindOf(s.down), Err: s.down}
	}
	_, err := guarded(op, func() error {
		tx, changes, err := s.beginRead(ctx, op)
		if err != nil {
			return err
		}
		defer func(tx *bolt.Tx) { _ = tx.Rollback() }(tx)
		b, err := bucketsOf(tx, changes)
		if err != nil {
			return err
		}
		b.store = s
		return fn(b)
	})
	return translate(op, s.path, err)
}

// beginRead returns a read transaction that is published, and the recent changes that belong to it.
func (s *Store) beginRead(ctx context.Context, op string) (*bolt.Tx, *recent, error) {
	for {
		txid, changes := s.durable.now()
		tx, err := s.db.Begin(false)
		if err != nil {
			return nil, nil, err
		}
		if tx.ID() <= txid {
			return tx, changes, nil
		}
		if err := s.durable.wait(ctx, op, tx.ID()); err != nil {
			_ = tx.Rollback()
			return nil, nil, err
		}
		txid, changes = s.durable.now()
		if tx.ID() == txid {
			return tx, changes, nil
		}
		_ = tx.Rollback() // the changes already belong to a later transaction
	}
}
