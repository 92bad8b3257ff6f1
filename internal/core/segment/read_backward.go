package segment

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RefsBefore returns, in order, the refs before end in the last pages that overlap [start, end). end must
// not be above TailFirst. Pages that are not cached share one query. After an error it returns the refs read so far.
func (l *Log) RefsBefore(ctx context.Context, id queue.SegmentID, start, end queue.Offset, pages int) (refs []Located, _ error) {
	for ; pages > 0 && end > start; pages-- {
		if cached, _ := l.cache.page(id, end-1, l.readTime()); cached == nil && pages > 1 {
			query := record.PageAt(id, end-1)
			query.Limit = pages
			if err := l.cachePages(ctx, query); err != nil {
				return refs, err
			}
		}
		page, version, err := l.page(ctx, id, end-1)
		if err != nil {
			return refs, err
		}
		all := locateFrom(pageSource(page, version), page.Refs, page.First)
		refs = slices.Concat(slices.DeleteFunc(all, func(loc Located) bool { return loc.Offset >= end }), refs)
		end = page.First
	}
	return refs, nil
}
