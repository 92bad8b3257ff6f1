package boltmeta

import (
	"errors"
	"iter"

	"github.com/tidwall/btree"
	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// change sets a key to a value, or removes the key if the value is nil. The key's first byte selects the bucket.
type change struct {
	key   string
	value []byte
}

// recent holds the changes that are in the WAL but not yet in the file.
type recent = btree.Map[string, []byte]

// buckets is a transaction's view of the bbolt buckets, with the recent changes applied on top.
type buckets struct {
	file   [len(bucketNames)]*bolt.Bucket
	recent *recent
	// store repairs the damaged keys that reads find. It is nil while the file is being opened or built.
	store *Store
}

func (b buckets) onDamagedKey() {
	if b.store != nil {
		b.store.requestKeyRepair()
	}
}

func bucketsOf(tx *bolt.Tx, r *recent) (buckets, error) {
	b := buckets{recent: r}
	for i, name := range bucketNames {
		b.file[i] = tx.Bucket([]byte(name))
		if b.file[i] == nil {
			return b, &queue.Error{Op: "open buckets", Kind: queue.KindCorrupt, Message: "a bucket is missing"}
		}
	}
	b.file[inPayloads].FillPercent = edgeFill
	return b, nil
}

func (b buckets) get(key meta.Key) []byte {
	k := storageKey(key)
	if value, ok := b.recent.Get(k); ok {
		return value
	}
	var buf [128]byte
	return b.file[k[0]].Get(append(buf[:0], k[1:]...))
}

// estimateRewriteBytes estimates the maximum number of bytes that a change of key adds to a checkpoint, besides its
// value: one branch page and one leaf. bbolt does not split a leaf with fewer than five values, however large they are.
func (b buckets) estimateRewriteBytes(key string) int {
	const neighbours = 4
	if _, counted := b.recent.Get(key); counted {
		return 0
	}
	c, size := b.file[key[0]].Cursor(), 2*blockBytes
	k, v := c.Seek([]byte(key[1:]))
	if k == nil {
		return blockBytes / 2 // new keys at the end share their pages
	}
	after := 0
	for ; k != nil && after < neighbours; after++ {
		k, v = c.Next()
	}
	if k == nil {
		k, v = c.Last()
	}
	for n := 0; k != nil && n <= after+neighbours; n++ {
		size += len(v)
		k, v = c.Prev()
	}
	return size
}

// write applies the recent changes to the transaction, and then those in more.
func (b buckets) write(more []change) (err error) {
	put := func(key string, value []byte) bool {
		if bucket, k := b.file[key[0]], []byte(key[1:]); value == nil {
			err = errors.Join(err, bucket.Delete(k))
		} else {
			err = errors.Join(err, bucket.Put(k, value))
		}
		return err == nil
	}
	b.recent.Scan(put)
	for i := 0; i < len(more) && err == nil; i++ {
		put(more[i].key, more[i].value)
	}
	return err
}

// span is the key range [lo, hi) of a bucket. An empty hi means the end of the bucket.
type span struct {
	bucket  byte
	lo, hi  string
	reverse bool
}

func (s span) has(key string) bool { return key >= s.lo && (s.hi == "" || key < s.hi) }

// walk iterates over the keys and values of a span, in order. If a stored key is damaged and can be recovered, walk
// returns the recovered key with a nil value.
func (b buckets) walk(s span) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		file := fileCursor{span: s, owner: b, c: b.file[s.bucket].Cursor()}
		file.start()
		for key, value := range s.inRecent(b.recent) {
			for ; file.valid && file.key != key && (file.key < key) != s.reverse; file.next() {
				if !yield(file.key, file.value) {
					return
				}
			}
			if file.valid && file.key == key {
				file.next()
			}
			if value != nil && !yield(key, value) {
				return
			}
		}
		for file.valid && yield(file.key, file.value) {
			file.next()
		}
	}
}

// fileCursor is a position among the file's entries in a span.
type fileCursor struct {
	span
	owner buckets
	c     *bolt.Cursor
	// valid is false at the end of the span.
	valid bool
	key   string
	value []byte
}

func (f *fileCursor) start() {
	if !f.reverse {
		f.advanceToSpan(f.c.Seek([]byte(f.lo)))
	} else if k, _ := f.c.Seek([]byte(f.hi)); k == nil || f.hi == "" {
		f.advanceToSpan(f.c.Last())
	} else {
		f.advanceToSpan(f.c.Prev())
	}
}

func (f *fileCursor) next() { f.advanceToSpan(f.step()) }

func (f *fileCursor) step() (k, v []byte) {
	if f.reverse {
		return f.c.Prev()
	}
	return f.c.Next()
}

// advanceToSpan moves to the first entry from k on that is in the span. Only an intact entry can end the span, because a
// damaged key may have any value.
func (f *fileCursor) advanceToSpan(k, v []byte) {
	for ; k != nil; k, v = f.step() {
		f.key, f.value = string(k), v
		intact := f.bucket == inExpiry || intactAt(f.bucket, f.key, v)
		if !intact {
			if written, ok := recoverKey(f.bucket, f.key, v); ok {
				f.key, f.value = written, nil
				f.owner.onDamagedKey()
			}
		}
		f.valid = f.has(f.key)
		if f.valid || intact && (f.key < f.lo) == f.reverse {
			return
		}
	}
	f.valid = false
}

func (s span) inRecent(r *recent) iter.Seq2[string, []byte] {
	lo, hi := string(s.bucket)+s.lo, string(s.bucket)+s.hi
	if s.hi == "" {
		hi = string(s.bucket + 1)
	}
	return func(yield func(string, []byte) bool) {
		if s.reverse {
			r.Descend(hi, func(k string, v []byte) bool { return k == hi || k >= lo && yield(k[1:], v) })
		} else {
			r.Ascend(lo, func(k string, v []byte) bool { return k < hi && yield(k[1:], v) })
		}
	}
}
