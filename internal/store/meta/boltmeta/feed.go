package boltmeta

import (
	"bytes"
	"context"
	"os"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file exposes the entries of the file as they are stored, for a continuous backup. An entry's key begins with the number
// of its bucket (layout.go). Builder.Set turns such entries into a file again.

// A Feed receives every change of a store. The committer calls it, so it must not block.
type Feed interface {
	// Changed reports one entry of a durable commit. value is nil for a deletion, and is valid only during the call.
	Changed(key string, value []byte)
	// Interrupted reports that the store may have changed in a way that Changed has not reported.
	Interrupted()
}

// Entry is a key and its value, as Feed.Changed reports them.
type Entry struct {
	Key   string
	Value []byte
}

// Intact reports whether an entry matches its checksum. Those of the expiry index have none.
func (e Entry) Intact() bool {
	key, isRecord := RecordKeyOf(e.Key)
	return !isRecord || record.Intact(key, e.Value)
}

// RecordKeyOf returns the key of the record in an entry. It reports false for an entry of the expiry index.
func RecordKeyOf(entryKey string) (_ meta.Key, isRecord bool) {
	key, _ := keyAt(entryKey[0], entryKey[1:])
	return key, entryKey[0] != inExpiry
}

// BetweenCommits calls f while no commit is under way. The Feed has then received everything that a reader can have seen, and
// only whole commits.
func (s *Store) BetweenCommits(f func()) error {
	return s.onCommitter(func(*batch) error {
		f()
		return nil
	})
}

// Entries returns the next page of entries after a key, or from the start for "". Only the last page is empty.
//
// Errors: KindCorrupt if pages or keys are damaged.
func (s *Store) Entries(ctx context.Context, after string) (page []Entry, err error) {
	const op = "read entries"
	if err := meta.Canceled(ctx, op); err != nil {
		return nil, err
	}
	var next span
	if after != "" {
		next = span{bucket: after[0], lo: after[1:] + "\x00"}
	}
	err = s.view(ctx, op, func(b buckets) error {
		for size := 0; int(next.bucket) < len(bucketNames); next = (span{bucket: next.bucket + 1}) {
			for key, value := range b.walk(next) {
				if value == nil {
					return &queue.Error{Op: op, Kind: queue.KindCorrupt, Message: "a key is damaged"}
				}
				page = append(page, Entry{string(next.bucket) + key, bytes.Clone(value)})
				size += elementSize + len(key) + len(value)
				if size > maxPageBytes {
					return nil
				}
			}
		}
		return nil
	})
	return page, err
}

// UsedBytes returns the size of the file's pages that are in use, which bounds the size of its entries.
func (s *Store) UsedBytes(ctx context.Context) (used int64, _ error) {
	err := s.view(ctx, "measure the file", func(b buckets) error {
		tx := b.file[inRecords].Tx()
		used = max(tx.Size()-freeBytes(tx.DB()), 0)
		return nil
	})
	return used, err
}

// LastCommit returns the number of the file's last durable transaction. Commits to the WAL do not count, and a repair of keys
// restarts the numbers.
func (s *Store) LastCommit() uint64 {
	s.durable.mu.Lock()
	defer s.durable.mu.Unlock()
	return uint64(s.durable.txid)
}

// LastCommitOf is LastCommit for a file that need not be open. ok is false if the file cannot be read.
func LastCommitOf(path string) (_ uint64, ok bool) {
	f, err := os.Open(path)
	if err != nil {
		return 0, false
	}
	defer f.Close() //nolint:errcheck // it was only read
	newest, err := (&verifier{file: f, pageSize: PageSizeOf(f)}).newestMeta()
	return newest.txid, err == nil
}

// report passes the result of a commit to the Feed.
func (s *Store) report(changes []change, err error) {
	feed := s.opts.Feed
	if feed == nil {
		return
	}
	unknown := queue.Is(err, queue.KindOutcomeUnknown)
	// Whether such a commit took effect is settled only by the next successful one.
	if unknown || s.feedInDoubt && err == nil {
		s.feedInDoubt = unknown
		feed.Interrupted()
	}
	if err == nil {
		for _, c := range changes {
			feed.Changed(c.key, c.value)
		}
	}
}
