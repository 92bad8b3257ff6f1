package segment

import (
	"cmp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cache is an LRU cache, bounded in bytes and entries, of batches and indexes, which are immutable, and of pages, which it keeps
// for queue.PageTTL. It also remembers the highest TailFirst seen of each segment.
type cache struct {
	mu      sync.Mutex // guards all below
	limit   int64
	used    int64
	entries lru.Unsynchronized[string, *entry]
	// pages has each segment's cached pages in ascending order, to find a page by any of its offsets.
	pages map[queue.SegmentID][]*entry
	tails lru.Unsynchronized[queue.SegmentID, queue.Offset]
}

type entry struct {
	key  string
	data []byte
	// index is the parsed index of data, once it has been requested.
	index *batch.Index
	// verified is set if the bodies in data are known to match their checksums.
	verified bool
	page     *record.RefPage
	// version is the page's version, and at is when the page was read.
	version meta.Version
	at      readTime
	size    int64
}

// readTime is when the read of a page began, by the clock and by inuse.Tracker.PageEpoch.
type readTime struct {
	clock time.Time
	epoch uint64
}

const (
	// entryOverhead is the approximate memory of an entry besides its data.
	entryOverhead = 200
	// maxEntries bounds a cache of single messages, most of which have long been consumed. Each entry is several objects, which
	// every garbage collection has to mark.
	maxEntries = 16 << 10
	// maxTails bounds the segments whose TailFirst is remembered. A miss costs one read.
	maxTails = lru.FleetSize
)

func newCache(limit int64) *cache {
	c := &cache{limit: limit, pages: make(map[queue.SegmentID][]*entry)}
	c.tails = lru.NewUnsynchronized[queue.SegmentID, queue.Offset](maxTails, nil)
	c.entries = lru.NewUnsynchronized(maxEntries, func(_ string, e *entry) { c.onEvict(e) })
	return c
}

// headBytes estimates the memory of a cached head.
func headBytes(h *record.Head) int {
	const fixedBytes, refBytes, producerBytes = 512, 256, 96
	total := fixedBytes + producerBytes*len(h.Producers)
	for i := range h.Tail {
		ref := &h.Tail[i]
		total += refBytes + len(ref.Object) + len(ref.Key) + len(ref.Headers) + 8*len(ref.KeyHashes)
	}
	return total
}

func cacheKey(ref *record.Ref, kind byte) string {
	return string(kind) + ref.Object + "@" + strconv.FormatInt(ref.Pos, 10)
}

func (c *cache) recordTail(h *record.Head) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if known, _ := c.tails.Get(h.Segment); known < h.TailFirst {
		c.tails.Add(h.Segment, h.TailFirst)
	}
}

func (c *cache) tailFirst(id queue.SegmentID) queue.Offset {
	c.mu.Lock()
	defer c.mu.Unlock()
	first, _ := c.tails.Get(id)
	return first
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

// index returns the index of a cached batch or prefix, or nil if data is no longer cached or has not been parsed.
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

// isVerified reports whether data is still cached and was added by putVerified.
func (c *cache) isVerified(key string, data []byte) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, ok := c.entries.Peek(key)
	return ok && e.verified && sameBytes(e.data, data)
}

// sameBytes reports whether a and b are the same memory.
func sameBytes(a, b []byte) bool { return len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] }

func (c *cache) putBytes(key string, data []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.put(&entry{key: key, data: data, size: int64(cap(data)) + entryOverhead})
}

// putVerified is putBytes for a batch whose bodies are known to match their checksums.
func (c *cache) putVerified(key string, data []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.put(&entry{key: key, data: data, verified: true, size: int64(cap(data)) + entryOverhead})
}

func (c *cache) page(id queue.SegmentID, offset queue.Offset, now readTime) (*record.RefPage, meta.Version) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.pageAt(id, offset)
	if e == nil {
		return nil, 0
	}
	if now.clock.Sub(e.at.clock) >= queue.PageTTL || now.epoch > e.at.epoch {
		c.entries.Remove(e.key)
		return nil, 0
	}
	c.entries.Get(e.key) // marks it as recently used
	return e.page, e.version
}

// pageAt returns the cached page that holds offset, or nil.
func (c *cache) pageAt(id queue.SegmentID, offset queue.Offset) *entry {
	pages := c.pages[id]
	i, exact := findPage(pages, offset)
	if !exact {
		i-- // the page that starts below offset
	}
	if i < 0 || offset >= pages[i].page.Next() {
		return nil
	}
	return pages[i]
}

func (c *cache) forget(id queue.SegmentID, offset queue.Offset) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.pageAt(id, offset); e != nil {
		c.entries.Remove(e.key)
	}
}

func findPage(pages []*entry, first queue.Offset) (int, bool) {
	return slices.BinarySearchFunc(pages, first, func(e *entry, off queue.Offset) int { return cmp.Compare(e.page.First, off) })
}

// putPage caches a page and removes the cached pages that overlap it. A merged page also holds the offsets of its
// former neighbors.
func (c *cache) putPage(p *record.RefPage, item *meta.Item, now readTime) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.pageAt(p.Segment, p.First); e != nil {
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
	const expansion = 4
	c.put(&entry{
		key: "p" + p.Key().String(), page: p, version: item.Version, at: now,
		size: int64(expansion*item.Size) + entryOverhead,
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

// onEvict is called for each entry that leaves the cache.
func (c *cache) onEvict(e *entry) {
	c.used -= e.size
	if e.page == nil {
		return
	}
	pages := c.pages[e.page.Segment]
	if i, ok := findPage(pages, e.page.First); ok {
		pages = slices.Delete(pages, i, i+1)
	}
	c.pages[e.page.Segment] = pages
	if len(pages) == 0 {
		delete(c.pages, e.page.Segment)
	}
}
