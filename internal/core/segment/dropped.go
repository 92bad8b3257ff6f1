package segment

import (
	"context"
	"iter"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file serves the writers and readers whose messages are dropped while they work.

// Appended is like Since, but for a writer that searches for its own commit. It also yields the refs of messages that
// have been dropped since, which the compactor keeps for queue.CompactAge. Those come last, and may have no bytes.
func (l *Log) Appended(ctx context.Context, head *record.Head, at queue.Millis) iter.Seq2[Located, error] {
	return l.appended(ctx, head, 0, at)
}

// appended is Appended for a caller that knows that the refs are not below lowest.
func (l *Log) appended(ctx context.Context, head *record.Head, lowest queue.Offset, at queue.Millis) iter.Seq2[Located, error] {
	return func(yield func(Located, error) bool) {
		searchedFrom := head.TailFirst
		for loc, err := range l.since(ctx, head, lowest, at) {
			if !yield(loc, err) || err != nil {
				return
			}
			searchedFrom = min(searchedFrom, loc.Offset)
		}
		if searchedFrom > head.Start || searchedFrom <= lowest {
			return // the search has not been cut short by the start
		}
		below := record.PagesFrom(head.Segment, 0, droppedPagesPerQuery)
		below.To, below.Reverse = record.PageKey(head.Segment, searchedFrom).SK, true
		for item, err := range meta.Items(ctx, l.meta, below) {
			if err != nil {
				yield(Located{}, err)
				return
			}
			page, ok := item.Record.(*record.RefPage)
			if !ok || page.Rolled < at || page.Next() <= lowest || !yieldFrom(pageSource(page, item.Version), page.Refs, lowest, yield) {
				return
			}
		}
	}
}

// droppedPagesPerQuery is small because the first page usually ends the search.
const droppedPagesPerQuery = 8

// PinURL must succeed before a reader gets a URL for the object of a ref. It returns NotFound if the object is gone.
func (l *Log) PinURL(ctx context.Context, loc Located, expires time.Time) error {
	return l.inUse.PinURL(ctx, loc.segment, loc.Ref.Object, expires)
}

// checkNotDropped returns a retryable error if the bytes of a ref are missing because its messages were dropped after the
// ref was read. Only a shortened grace period can end during a request. current are the refs now at its offset, if any.
func (l *Log) checkNotDropped(ctx context.Context, loc Located, current []Located) error {
	if l.inUse.PageEpoch() == 0 {
		return nil
	}
	head, err := l.Head(ctx, loc.segment)
	if err != nil {
		return err
	}
	replaced := len(current) > 0 && (current[0].Ref.Dropped() || current[0].Ref.Count != loc.Ref.Count)
	if !replaced && loc.End() > head.Start {
		return nil
	}
	return &queue.Error{
		Op: "read messages", Subject: string(loc.segment), Kind: queue.KindUnavailable,
		Message: "the messages were dropped during the request: try again",
	}
}
