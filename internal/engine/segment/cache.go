package segment

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cache keeps what cannot change (batches, indexes) and what seldom does (pages, for queue.PageTTL) within a bound of
// bytes; the least recently used go first. Of each segment it also keeps the greatest TailFirst seen.
type cache struct {
	mu      sync.Mutex // guards all below
	limit   int64
	used    int64
	entries *simplelru.LRU[string, *entry]
	// pages finds a cached page by any offset of it: each segment's pages, ascending.
	pages map[queue.SegmentID][]*entry
	tails map[queue.SegmentID]queue.Offset
}

type entry struct {
	key  string
	data []byte
	// index is that of data, once it was asked for.
	index *batch.Index
	page  *record.RefPage
	// version and at are a page's: which it was, and when it was read.
	version meta.Version
	at      time.Time
	size    int64
}

const (
	// entryOverhead is about what an entry costs besides its bytes.
	entryOverhead = 200
	// maxTails bounds the segments whose TailFirst is remembered; losing one costs a read.
	maxTails = 10_000
)

func newCache(limit int64) *cache {
	c := &cache{limit: limit, pages: make(map[queue.SegmentID][]*entry), tails: make(map[queue.SegmentID]queue.Offset)}
	// The error is of a length that is not positive; it is the bytes that are bounded.
	c.entries, _ = simplelru.NewLRU(math.MaxInt, func(_ string, e *entry) { c.removed(e) })
	return c
}

func cacheKey(ref *record.Ref, what byte) string {
	return string(what) + ref.Object + "@" + strconv.FormatInt(ref.Pos, 10)
}

func (c *cache) noteTail(h *record.Head) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old, ok := c.tails[h.Segment]; ok && old >= h.TailFirst {
		return
	}
	if len(c.tails) >= maxTails {
		clear(c.tails)
	}
	c.tails[h.Segment] = h.TailFirst
}

func (c *cache) tailFirst(id queue.SegmentID) queue.Offset {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.tails[id]
}

func (c *cache) bytes(key string) ([]byte, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, ok := c.entries.Get(key)
	if !ok {
		return nil, false
	}
	return e.data, true
}

// index gives the index of a cached batch or prefix; nil if it is not cached any more, or not opened yet.
func (c *cache) index(key string, data []byte) *batch.Index {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.entries.Peek(key); ok && sameBytes(e.data, data) {
		return e.index
	}
	return nil
}

func (c *cache) putIndex(key string, data []byte, index *batch.Index) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.entries.Peek(key); ok && sameBytes(e.data, data) {
		e.index = index
	}
}

// sameBytes reports whether a and b are the same memory.
func sameBytes(a, b []byte) bool { return len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] }

func (c *cache) putBytes(key string, data []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.put(&entry{key: key, data: data, size: int64(cap(data)) + entryOverhead})
}

func (c *cache) page(id queue.SegmentID, offset queue.Offset, now time.Time) (*record.RefPage, meta.Version) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.holds(id, offset)
	if e == nil {
		return nil, 0
	}
	if now.Sub(e.at) >= queue.PageTTL {
		c.entries.Remove(e.key)
		return nil, 0
	}
	c.entries.Get(e.key) // it was used
	return e.page, e.version
}

// holds finds the page that holds offset; nil if there is none.
func (c *cache) holds(id queue.SegmentID, offset queue.Offset) *entry {
	pages := c.pages[id]
	i, exact := findPage(pages, offset)
	if !exact {
		i-- // the one that starts below
	}
	if i < 0 || offset >= pages[i].page.Next() {
		return nil
	}
	return pages[i]
}

func (c *cache) forget(id queue.SegmentID, offset queue.Offset) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.holds(id, offset); e != nil {
		c.entries.Remove(e.key)
	}
}

func findPage(pages []*entry, first queue.Offset) (int, bool) {
	return slices.BinarySearchFunc(pages, first, func(e *entry, off queue.Offset) int { return cmp.Compare(e.page.First, off) })
}

// putPage replaces those cached pages that hold some of the same offsets: a page that was merged with its neighbours
// holds theirs, too.
func (c *cache) putPage(p *record.RefPage, item *meta.Item, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.holds(p.Segment, p.First); e != nil {
		c.entries.Remove(e.key)
	}
	for {
		pages := c.pages[p.Segment]
		i, _ := findPage(pages, p.First)
		if i == len(pages) || pages[i].page.First >= p.Next() {
			break
		}
		c.entries.Remove(pages[i].key)
	}
	// In memory a ref takes several times its encoded size.
	const blowUp = 4
	c.put(&entry{
		key: "p" + p.Key().String(), page: p, version: item.Version, at: now,
		size: int64(blowUp*item.Size) + entryOverhead,
	})
}

func (c *cache) put(e *entry) {
	if c.entries.Contains(e.key) || e.size > c.limit/4 {
		return // a single large batch must not evict everything else
	}
	c.entries.Add(e.key, e)
	if e.page != nil {
		pages := c.pages[e.page.Segment]
		i, _ := findPage(pages, e.page.First)
		c.pages[e.page.Segment] = slices.Insert(pages, i, e)
	}
	for c.used += e.size; c.used > c.limit; {
		c.entries.RemoveOldest()
	}
}

// removed is called for each entry that leaves.
func (c *cache) removed(e *entry) {
	c.used -= e.size
	if e.page == nil {
		return
	}
	pages := c.pages[e.page.Segment]
	if i, ok := findPage(pages, e.page.First); ok {
		pages = slices.Delete(pages, i, i+1)
	}
	if c.pages[e.page.Segment] = pages; len(pages) == 0 {
		delete(c.pages, e.page.Segment)
	}
}
