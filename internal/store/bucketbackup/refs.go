package bucketbackup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// refScanner finds the objects that hold the bodies of readable messages. It expects entries in the order of their keys.
type refScanner struct {
	now  queue.Millis
	refs record.ObjectRefs
	// damaged is set after a record that could not be decoded, and whose refs are therefore unknown.
	damaged bool
}

// appendObjects appends the keys of the objects that an entry of the metadata store needs.
func (s *refScanner) appendObjects(keys []string, entryKey string, value []byte) []string {
	if len(value) == 0 || len(entryKey) < 2 || !record.HasRefs(meta.Kind(value[0])) {
		return keys
	}
	key, _ := boltmeta.RecordKeyOf(entryKey)
	item, err := record.Decode(key, value)
	s.damaged = s.damaged || err != nil
	for ref, readable := range s.refs.In(item.Record, s.now) {
		if readable && (len(keys) == 0 || keys[len(keys)-1] != ref.Object) {
			keys = append(keys, ref.Object)
		}
	}
	return keys
}

// Records is the part of *boltmeta.Store that a backup reads.
type Records interface {
	BetweenCommits(f func()) error
	Entries(ctx context.Context, after string) ([]boltmeta.Entry, error)
	LastCommit() uint64
	UsedBytes(ctx context.Context) (int64, error)
}

// scan passes all entries of a store to visit, page by page, with the objects that they need.
func (s *refScanner) scan(ctx context.Context, records Records, visit func(page []boltmeta.Entry, objects []string) error) error {
	for after := ""; ; {
		page, err := records.Entries(ctx, after)
		if err != nil || len(page) == 0 {
			return err
		}
		var objects []string
		for _, entry := range page {
			objects = s.appendObjects(objects, entry.Key, entry.Value)
		}
		if err := visit(page, objects); err != nil {
			return err
		}
		after = page[len(page)-1].Key
	}
}
