package segment

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

const (
	// maxGap is how many unneeded bytes between two batches are read to save a request.
	maxGap = 64 << 10
	// maxTogether bounds the concurrent reads of one call.
	maxTogether = 8
)

// Prefetch loads batches that are close to each other in one object by one request, into the cache of Data. A compactor puts
// the small batches of many commits into one object; reading history would else take one request for each commit. What it
// cannot read is left to Data, which returns the error.
func (l *Log) Prefetch(ctx context.Context, refs []*record.Ref) {
	var wanted []*record.Ref
	for _, r := range refs {
		if r.Kind != record.RefBatch || r.Inline || r.Len > wholeBatchBytes {
			continue
		}
		if _, ok := l.cache.bytes(cacheKey(r, 'd')); !ok {
			wanted = append(wanted, r)
		}
	}
	slices.SortFunc(wanted, func(a, b *record.Ref) int {
		if c := strings.Compare(a.Object, b.Object); c != 0 {
			return c
		}
		return int(max(-1, min(1, a.Pos-b.Pos)))
	})
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxTogether)
	for len(wanted) > 0 {
		n := near(wanted)
		if n > 1 {
			some := wanted[:n]
			slots <- struct{}{}
			wg.Go(func() {
				defer func() { <-slots }()
				l.together(ctx, some)
			})
		}
		wanted = wanted[n:]
	}
	wg.Wait()
}

// near counts the refs from the first on that are worth one read.
func near(refs []*record.Ref) int {
	first := refs[0]
	end := first.Pos + first.Len
	for n, r := range refs[1:] {
		if r.Object != first.Object || r.Pos > end+maxGap || max(end, r.Pos+r.Len)-first.Pos > wholeBatchBytes {
			return n + 1
		}
		end = max(end, r.Pos+r.Len)
	}
	return len(refs)
}

// together fetches refs in ascending order of one object, and caches a copy of each, so that one cached batch does not keep
// the memory of all.
func (l *Log) together(ctx context.Context, refs []*record.Ref) {
	from, end := refs[0].Pos, refs[0].Pos
	for _, r := range refs {
		end = max(end, r.Pos+r.Len)
	}
	data, err := l.blob.Get(ctx, refs[0].Object, blob.Span{Pos: from, Len: end - from}, nil)
	if err != nil || int64(len(data)) < end-from {
		return
	}
	for _, r := range refs {
		own := bytes.Clone(data[r.Pos-from : r.Pos-from+r.Len])
		if verify(r, own) == nil {
			l.cache.putBytes(cacheKey(r, 'd'), own)
		}
	}
}
