package boltmeta

import (
	"errors"
	"maps"
	"slices"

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

// Set collects sortBytes of changes before it writes them in key order, because pages can be filled only in that order,
// and because an entry that is deleted meanwhile needs no space. Each change counts as changeOverhead more than its bytes.
const (
	sortBytes      = 32 << 20
	changeOverhead = 64
)

// Builder writes a new file from records of another store, for a backup. Records keep their versions. It never syncs, so
// the file is only fit to be copied.
type Builder struct {
	db      *bolt.DB
	pending map[string][]byte // nil values are deletions
	bytes   int
}

// NewBuilder creates the file at path. The caller must call Close.
func NewBuilder(path string) (*Builder, error) {
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true, NoGrowSync: true, PageSize: defaultPageSize})
	if err != nil {
		return nil, err
	}
	if err := db.Update(createBuckets); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &Builder{db: db, pending: map[string][]byte{}}, nil
}

// Add adds a record, whose key must be new.
func (b *Builder) Add(item *meta.Item) error {
	frame, err := record.Encode(nil, item)
	if err != nil {
		return err
	}
	key := item.Record.Key()
	b.put(storageKey(key), frame)
	if at := driver.Expiry(item); at != 0 {
		b.put(expiryKey(at, key), []byte{})
	}
	return b.flushAt(buildBytes) // a running server has less memory to spare than a restore
}

// Set adds or replaces an entry as a Feed has received it, or deletes it if value is nil. It retains value.
func (b *Builder) Set(key string, value []byte) error {
	if len(key) < 2 || int(key[0]) >= len(bucketNames) {
		return &queue.Error{Op: "build store", Kind: queue.KindCorrupt, Message: "an entry belongs to no bucket"}
	}
	b.put(key, value)
	return b.flushAt(sortBytes)
}

func (b *Builder) put(key string, value []byte) {
	if old, found := b.pending[key]; found {
		b.bytes -= changeOverhead + len(key) + len(old)
	}
	b.pending[key] = value
	b.bytes += changeOverhead + len(key) + len(value)
}

// flushAt writes the pending changes if they have reached limit. Deletions come first, so that their pages are reused.
func (b *Builder) flushAt(limit int) error {
	if b.bytes < limit {
		return nil
	}
	var deletions, puts []change
	for _, key := range slices.Sorted(maps.Keys(b.pending)) {
		if value := b.pending[key]; value == nil {
			deletions = append(deletions, change{key, nil})
		} else {
			puts = append(puts, change{key, value})
		}
	}
	clear(b.pending)
	b.bytes = 0
	if err := b.write(deletions); err != nil {
		return err
	}
	return b.write(puts)
}

// write splits sorted changes into transactions that each affect one bucket.
func (b *Builder) write(changes []change) error {
	start, size := 0, 0
	for i, c := range changes {
		size += len(c.value)
		end := i + 1
		if end == len(changes) || changes[end].key[0] != c.key[0] || size >= buildBytes || end-start >= buildChanges {
			if err := b.commit(changes[start:end]); err != nil {
				return err
			}
			start, size = end, 0
		}
	}
	return nil
}

func (b *Builder) commit(changes []change) error {
	return b.db.Update(func(tx *bolt.Tx) error {
		all, err := bucketsOf(tx, new(recent))
		if err != nil {
			return err
		}
		// Fill the pages if most keys are appended. Keys between earlier ones would keep splitting nearly empty pages off full ones.
		median := changes[len(changes)/2].key
		bucket := all.file[median[0]]
		bucket.FillPercent = bolt.DefaultFillPercent
		if last, _ := bucket.Cursor().Last(); median[1:] > string(last) {
			bucket.FillPercent = 1
		}
		return all.write(changes)
	})
}

// Close completes the file.
func (b *Builder) Close() error { return errors.Join(b.flushAt(0), b.db.Close()) }
