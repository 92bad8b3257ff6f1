package boltmeta

import (
	"errors"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A Builder commits after buildBytes or buildChanges, because bbolt keeps every page that a transaction changes in
// memory.
const (
	buildBytes   = 1 << 20
	buildChanges = 1000
)

// Builder writes a new file from records of another store, for a backup. Records keep their versions. It never syncs, so
// the file is only fit to be copied.
type Builder struct {
	db      *bolt.DB
	pending []change
	bytes   int
}

// NewBuilder creates the file at path. The caller must call Close.
func NewBuilder(path string) (*Builder, error) {
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true, NoGrowSync: true})
	if err != nil {
		return nil, err
	}
	return &Builder{db: db}, nil
}

// Add adds a record, whose key must be new.
func (b *Builder) Add(item *meta.Item) error {
	frame, err := record.Encode(nil, item)
	if err != nil {
		return err
	}
	key := item.Record.Key()
	b.pending, b.bytes = append(b.pending, change{storageKey(key), frame}), b.bytes+len(frame)
	if at := driver.Expiry(item); at != 0 {
		b.pending = append(b.pending, change{expiryKey(at, key), []byte{}})
	}
	return b.flushIfFull()
}

// Set adds or replaces an entry as a Feed has received it, or deletes it if value is nil. It retains value.
func (b *Builder) Set(key string, value []byte) error {
	if len(key) < 2 || int(key[0]) >= len(bucketNames) {
		return &queue.Error{Op: "build store", Kind: queue.KindCorrupt, Message: "an entry belongs to no bucket"}
	}
	b.pending, b.bytes = append(b.pending, change{key, value}), b.bytes+len(value)
	return b.flushIfFull()
}

func (b *Builder) flushIfFull() error {
	if b.bytes < buildBytes && len(b.pending) < buildChanges {
		return nil
	}
	return b.flush()
}

func (b *Builder) flush() error {
	changes := b.pending
	b.pending, b.bytes = nil, 0
	return b.db.Update(func(tx *bolt.Tx) error {
		if err := createBuckets(tx); err != nil {
			return err
		}
		all, err := bucketsOf(tx, new(recent))
		if err != nil {
			return err
		}
		// Records arrive in key order. Payloads arrive shard by shard, so most of them go between earlier ones.
		all.file[inRecords].FillPercent, all.file[inPayloads].FillPercent = edgeFill, bolt.DefaultFillPercent
		return all.write(changes)
	})
}

// Close completes the file.
func (b *Builder) Close() error { return errors.Join(b.flush(), b.db.Close()) }
