package segment

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// PrefetchPayloads fills the cache of Data with batched reads, for the refs that have a payload record to themselves. On Lambda,
// every small request stores such a record. Like Prefetch, it ignores errors.
func (l *Log) PrefetchPayloads(ctx context.Context, refs []*record.Ref) {
	var wanted []*record.Ref
	seen := make(map[string]bool)
	for _, r := range refs {
		if r.Inline && r.Pos == 0 && r.Count >= r.Total && !seen[r.Object] && !l.IsCached(r) {
			wanted, seen[r.Object] = append(wanted, r), true
		}
	}
	if len(wanted) <= parallel.Limit { // single reads take no longer
		return
	}
	chunks := slices.Collect(slices.Chunk(wanted, meta.MaxGetKeys))
	parallel.For(len(chunks), func(n int) {
		items, err := meta.GetEach(ctx, l.meta, chunks[n], func(r *record.Ref) meta.Key { return record.PayloadKey(r.Object) })
		if err != nil {
			return
		}
		for i, r := range chunks[n] {
			if p, ok := items[i].Record.(*record.Payload); ok && int64(len(p.Data)) == r.Len {
				l.AddToCache(r, p.Data)
			}
		}
	})
}
