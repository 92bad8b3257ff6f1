// Package segment commits to, rolls and reads the log of a segment.
//
// Vocabulary: the head is the record that a commit changes; its tail has the newest refs; a roll moves the tail into a page;
// a located ref is a ref with the offset of its first message.
//
// Invariants: a commit appends at most once, whatever the store's responses (see Append); offsets are dense; a page is written
// only in the transaction that trims the same refs off the head, so a late writer cannot restore an old one; the message at
// an offset never changes.
//
// Traps:
//   - An append does not know its offset beforehand. Offsets in a tail follow from the counts of the refs before
//     them.
//   - A ref's id is not its object's: two submissions of one batch file are two appends of one object.
//   - Whoever drops a ref puts Garbage in the same transaction, or the bytes stay for ever. Whoever makes a
//     second ref to the same bytes puts an ObjectReference and Located.Check in the same transaction, or they
//     may be deleted.
//
// Non-goals: topics, routing and subscriptions; deciding when to seal.
package segment

import (
	"context"
	"sync"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/sync/singleflight"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deps are what a Log stands on. All but CacheBytes are required.
type Deps struct {
	Meta  meta.Store
	Blob  blob.Store
	IDs   *queue.IDs
	Clock queue.Clock
	// CacheBytes bounds the memory that cached pages, indexes and batches take; 0 means 16 MiB.
	CacheBytes int64
	// Background runs the roll of a tail that a commit has made long, after the commit returned. It is for stores where a
	// roll is slow and blocks commits meanwhile; other calls of the process wait for it (Rolling). With nil the commit
	// rolls before it returns.
	Background func(work func())
	// TopicOf is the topic that the work records of a segment name, "" for none; it may be nil.
	TopicOf func(queue.SegmentID) queue.TopicID
	// Producers is how many idempotent producers a roll leaves in a head; 0 means 32.
	Producers int
}

// Log works on any number of segments. Safe for concurrent use. Its only state is caches of what cannot change, and lower
// bounds of what only grows.
type Log struct {
	meta  meta.Store
	blob  blob.Store
	ids   *queue.IDs
	clock queue.Clock
	cache *cache
	// rolls merges concurrent rolls of one tail.
	rolls singleflight.Group
	// sealed keeps heads that take no more appends. Their refs and producers stay true, even if the tail was rolled since.
	sealed *lru.Cache[queue.SegmentID, *record.Head]
	// moving has the last seen heads that have moved producers, and moved what sealed ones have moved of a producer.
	moving     *lru.Cache[queue.SegmentID, seenHead]
	moved      *lru.Cache[movedOf, record.Producers]
	producers  int
	background func(func())
	topicOf    func(queue.SegmentID) queue.TopicID
	// rolling has a channel for each segment with a roll in the background, closed at its end.
	mu      sync.Mutex // guards rolling
	rolling map[queue.SegmentID]chan struct{}
}

const defaultCacheBytes = 16 << 20

// New makes a Log.
func New(d Deps) *Log {
	if d.CacheBytes == 0 {
		d.CacheBytes = defaultCacheBytes
	}
	if d.Producers == 0 {
		d.Producers = defaultProducers
	}
	if d.TopicOf == nil {
		d.TopicOf = func(queue.SegmentID) queue.TopicID { return "" }
	}
	// The errors are of sizes that are not positive.
	sealed, _ := lru.New[queue.SegmentID, *record.Head](maxSealed)
	moving, _ := lru.New[queue.SegmentID, seenHead](maxSealed)
	moved, _ := lru.New[movedOf, record.Producers](maxMoved)
	return &Log{
		meta: d.Meta, blob: d.Blob, ids: d.IDs, clock: d.Clock, cache: newCache(d.CacheBytes), background: d.Background,
		sealed: sealed, moving: moving, moved: moved, producers: d.Producers, topicOf: d.TopicOf, rolling: make(map[queue.SegmentID]chan struct{}),
	}
}

// Head reads a segment's head; NotFound (CodeSegmentNotFound) if there is none.
func (l *Log) Head(ctx context.Context, id queue.SegmentID) (*record.Head, error) {
	h, _, err := meta.Fetch[*record.Head](ctx, l.meta, record.HeadKey(id))
	if err != nil {
		if queue.Is(err, queue.KindNotFound) {
			return nil, &queue.Error{Op: "read head", Subject: string(id), Kind: queue.KindNotFound, Code: queue.CodeSegmentNotFound, Err: err}
		}
		return nil, err
	}
	l.cache.noteTail(h)
	l.noteMoved(h)
	return h, nil
}

// TailFirst is a lower bound of the first offset in the head's tail: everything below is in pages, and can be read without the
// head. 0 if this Log has not read the head yet. No store call.
func (l *Log) TailFirst(id queue.SegmentID) queue.Offset { return l.cache.tailFirst(id) }
