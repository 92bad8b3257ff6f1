package logview

import (
	"sync"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cachedHead is a segment's first readable offset, and when its head was last read.
type cachedHead struct {
	start  queue.Offset
	readAt queue.Millis
}

func (s *Reader) noteHead(h *record.Head, readAt queue.Millis) {
	old := s.head(h.Segment)
	s.heads.Add(h.Segment, cachedHead{max(old.start, h.Start), max(old.readAt, readAt)})
}

// head returns the zero value for a segment that is not cached.
func (s *Reader) head(id queue.SegmentID) cachedHead {
	h, _ := s.heads.Get(id)
	return h
}

// KeyHash identifies a message's key.
type KeyHash = record.KeyHash

// NoKey is the KeyHash of a message without a key.
const NoKey = record.NoKey

// HashKey returns the hash of a key, or NoKey for an empty one.
func HashKey(key []byte) KeyHash { return record.HashKey(key) }

const (
	stripeLen = 64
	// maxStripes limits a keyCache to about 10 MB.
	maxStripes = 16384
)

// keyCache caches the keys of messages by offset. The message at an offset never changes, so an entry never goes stale,
// and a missing entry costs a read. It is safe for concurrent use.
type keyCache struct {
	mu      sync.Mutex // guards stripes and their contents
	stripes lru.Unsynchronized[stripeID, *stripe]
	// indexes has blocks of keyBlockLen offsets.
	indexes lru.Cache[stripeID, *keyIndex]
}

// stripe holds the keys of stripeLen consecutive offsets.
type stripe struct {
	known uint64 // bit i is set if keys[i] is valid
	keys  [stripeLen]KeyHash
}

type stripeID struct {
	segment queue.SegmentID
	n       queue.Offset
}

func newKeyCache() *keyCache {
	stripes := lru.NewUnsynchronized[stripeID, *stripe](maxStripes, nil)
	return &keyCache{stripes: stripes, indexes: lru.New[stripeID, *keyIndex](maxKeyIndexes)}
}

// put caches the keys of consecutive messages, starting at first.
func (c *keyCache) put(seg queue.SegmentID, first queue.Offset, keys []KeyHash) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(keys) > 0 {
		id := stripeID{seg, first / stripeLen}
		s, ok := c.stripes.Get(id)
		if !ok {
			s = new(stripe)
			c.stripes.Add(id, s)
		}
		i := int(first % stripeLen)
		n := copy(s.keys[i:], keys)
		for j := i; j < i+n; j++ {
			s.known |= 1 << j
		}
		keys, first = keys[n:], first+queue.Offset(n)
	}
}

// get appends the keys of the messages in r to dst, and stops at the first one that is not cached.
func (c *keyCache) get(dst []KeyHash, seg queue.SegmentID, r record.OffsetRange) []KeyHash {
	c.mu.Lock()
	defer c.mu.Unlock()
	for r.Lo < r.Hi {
		s, ok := c.stripes.Get(stripeID{seg, r.Lo / stripeLen})
		if !ok {
			break
		}
		for i := r.Lo % stripeLen; i < stripeLen && r.Lo < r.Hi; i++ {
			if s.known&(1<<i) == 0 {
				return dst
			}
			dst = append(dst, s.keys[i])
			r.Lo++
		}
	}
	return dst
}
