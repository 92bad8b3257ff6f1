package consume

import (
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// keyHash stands for a message's key; 0 for a message without one. Two keys with the same hash wait for each other; both keep
// their order. It is stored: a leaf is found by the hash of its messages' key.
type keyHash uint64

const noKey keyHash = 0

// keyring caches the keys of messages by offset. The message at an offset never changes, so an entry never becomes
// wrong; a missing one costs a read. Safe for concurrent use.
type keyring struct {
	mu      sync.Mutex // guards all below
	stripes *simplelru.LRU[stripeID, *stripe]
}

// stripe has the keys of stripeLen neighbouring offsets.
type stripe struct {
	known uint64 // a bit for each
	keys  [stripeLen]keyHash
}

type stripeID struct {
	segment queue.SegmentID
	n       queue.Offset
}

const (
	stripeLen = 64
	// maxStripes bounds the memory: about 10 MB.
	maxStripes = 16384
)

func newKeyring() *keyring {
	stripes, _ := simplelru.NewLRU[stripeID, *stripe](maxStripes, nil)
	return &keyring{stripes: stripes}
}

func hashKey(key []byte) keyHash {
	if len(key) == 0 {
		return noKey
	}
	return max(keyHash(xxhash.Sum64(key)), 1)
}

// put notes the keys of the messages from first on.
func (k *keyring) put(seg queue.SegmentID, first queue.Offset, keys []keyHash) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for len(keys) > 0 {
		id := stripeID{seg, first / stripeLen}
		s, ok := k.stripes.Get(id)
		if !ok {
			s = new(stripe)
			k.stripes.Add(id, s)
		}
		i := int(first % stripeLen)
		n := copy(s.keys[i:], keys)
		for j := i; j < i+n; j++ {
			s.known |= 1 << j
		}
		keys, first = keys[n:], first+queue.Offset(n)
	}
}

// get appends the keys of the messages of r to dst, up to the first that is not known.
func (k *keyring) get(dst []keyHash, seg queue.SegmentID, r record.OffsetRange) []keyHash {
	k.mu.Lock()
	defer k.mu.Unlock()
	for r.Lo < r.Hi {
		s, ok := k.stripes.Get(stripeID{seg, r.Lo / stripeLen})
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
