package record

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RefPage is an immutable record of a segment's older refs. It is created by rolling a head's tail.
type RefPage struct {
	Segment queue.SegmentID
	// First is the offset of the first message of Refs[0].
	First queue.Offset
	Refs  []Ref
	// Rolled is the head's LastAppend at the time of the roll. No ref in the page was appended later.
	Rolled queue.Millis
}

// pagePrefix is the sort key prefix of pages.
const pagePrefix = "page/"

// PageKey returns the key of the page that begins at first. The offset has a fixed width, so pages sort by offset.
func PageKey(segment queue.SegmentID, first queue.Offset) meta.Key {
	return meta.Key{PK: HeadPK(segment), SK: fmt.Sprintf("%s%016x", pagePrefix, uint64(first))}
}

// PagesFrom returns the range of a segment's pages that start at or after first.
func PagesFrom(segment queue.SegmentID, first queue.Offset, limit int) meta.Range {
	return meta.Range{PK: HeadPK(segment), From: PageKey(segment, first).SK, To: "page0", Limit: limit}
}

// PageAt returns the query for the last page that starts at or below offset.
func PageAt(segment queue.SegmentID, offset queue.Offset) meta.Range {
	return meta.Range{PK: HeadPK(segment), From: pagePrefix, To: PageKey(segment, offset+1).SK, Limit: 1, Reverse: true}
}

// Key implements meta.Record.
func (p *RefPage) Key() meta.Key { return PageKey(p.Segment, p.First) }

// Kind implements meta.Record.
func (p *RefPage) Kind() meta.Kind { return meta.KindPage }

// Next returns the offset after the page's last message.
func (p *RefPage) Next() queue.Offset { return p.First + queue.Offset(CountOf(p.Refs)) }

// pageAttempts is how often a page is read before it counts as missing. A read may see part of a transaction: the head
// after a roll, or the deletion of an old page, but not yet the new page.
const pageAttempts = 3

// FetchPage reads the page that holds an offset below the head's tail, normally with one query, and also returns its
// item. It returns KindCorrupt if there is no such page.
func FetchPage(ctx context.Context, s meta.Store, segment queue.SegmentID, offset queue.Offset) (*RefPage, *meta.Item, error) {
	retry := backoff.Retry{Limit: pageAttempts, Delay: backoff.Contention}
	for range retry.Attempts(ctx) {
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
	if retry.Canceled() {
		return nil, nil, meta.Canceled(ctx, "read page")
	}
	return nil, nil, &queue.Error{
		Op: "read page", Subject: queue.MessageID{Segment: segment, Offset: offset}.String(),
		Kind: queue.KindCorrupt, Message: "no page holds an offset that the head has rolled",
	}
}

// PageStart returns the first offset of the page with the given key. It reports false for any other key.
func PageStart(key meta.Key) (queue.Offset, bool) {
	digits, isPage := strings.CutPrefix(key.SK, pagePrefix)
	first, err := strconv.ParseUint(digits, 16, 64)
	return queue.Offset(first), isPage && err == nil
}

// NextPage returns the query for the first page, damaged or not, that starts above offset.
func NextPage(segment queue.SegmentID, offset queue.Offset) meta.Range {
	q := PagesFrom(segment, offset+1, 1)
	q.IncludeDamaged = true
	return q
}
