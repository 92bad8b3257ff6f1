package record

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pageTries is how often a page is read before it counts as missing. Reads in DynamoDB may see a part of a transaction: the
// head after a roll, or the deletion of an old page, but not yet the new page.
const pageTries = 3

// FetchPage reads the page that holds an offset which the segment's head has rolled, and its item: one query. Corrupt
// if there is none.
func FetchPage(ctx context.Context, s meta.Store, segment queue.SegmentID, offset queue.Offset) (*RefPage, *meta.Item, error) {
	wait := queue.Backoff{First: 5 * time.Millisecond, Last: 10 * time.Millisecond}
	for n := range pageTries {
		if n > 0 && wait.Wait(ctx, n-1, nil) != nil {
			return nil, nil, meta.Canceled(ctx, "read page")
		}
		found, err := s.Query(ctx, PageAt(segment, offset))
		if err != nil {
			return nil, nil, err
		}
		if len(found.Items) == 1 {
			if p, ok := found.Items[0].Record.(*RefPage); ok && offset < p.Next() {
				return p, &found.Items[0], nil
			}
		}
	}
	return nil, nil, &queue.Error{
		Op: "read page", Subject: queue.MessageID{Segment: segment, Offset: offset}.String(),
		Kind: queue.KindCorrupt, Message: "no page holds an offset that the head has rolled",
	}
}
