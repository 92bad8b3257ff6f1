package segment

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RefsBefore returns, in order, the refs before end in the last pages that overlap [start, end). end must
// not be above TailFirst. Pages that are not cached share one query. After an error it returns the refs read so far.
func (l *Log) RefsBefore(ctx context.Context, id queue.SegmentID, start, end queue.Offset, pages int) (refs []Located, _ error) {
	for ; pages > 0 && end > start; pages-- {
		if cached, _ := l.cache.page(id, end-1, l.readTime()); cached == nil && pages > 1 {
			if err := l.cachePagesBefore(ctx, id, end, pages); err != nil {
				return refs, err
			}
		}
		page, version, err := l.page(ctx, id, end-1)
		if err != nil {
			return refs, err
		}
		var earlier []Located
		yieldFrom(pageSource(page, version), page.Refs, page.First, func(loc Located, _ error) bool {
			earlier = append(earlier, loc)
			return loc.End() < end
		})
		earlier = append(earlier, refs...)
		refs = earlier
		end = page.First
	}
	return refs, nil
}

func (l *Log) cachePagesBefore(ctx context.Context, id queue.SegmentID, end queue.Offset, pages int) error {
	now := l.readTime()
	query := record.PageAt(id, end-1)
	query.Limit = pages
	found, err := l.meta.Query(ctx, query)
	if err != nil {
		return err
	}
	for i, item := range found.Items {
		if page, ok := item.Record.(*record.RefPage); ok {
			l.cache.putPage(page, &found.Items[i], now)
		}
	}
	return nil
}
