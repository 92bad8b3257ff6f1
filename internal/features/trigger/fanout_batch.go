package trigger

import (
	"context"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// sharedBatch is the messages of a range of offsets, read once for all members of a cursor group.
type sharedBatch struct {
	record.OffsetRange
	segment    *record.Segment
	deliveries []logview.Delivery
	// needsClaims is set if a message is unreadable or has reached the retention age. Only a claim can retry or count it.
	needsClaims bool
	// byScope caches the messages as the triggers of each scope may see them.
	byScope map[record.Scope][]Message
}

// readBatch reads the next batch of a segment's group, without a claim. It leaves out expired and truncated messages.
// Concurrent batches are smaller, so that together they fit into memory and end before the lease does.
func readBatch(
	ctx context.Context, views *logview.Reader, m *catalog.Map, head *record.Head, g *cursorgroup.Group, concurrent int,
) (*sharedBatch, error) {
	seg, now := m.Segment(head.Segment), views.Clock.Millis()
	view := views.NewView(m, seg, now)
	view.Head, view.Start = head, max(view.Start, head.Start)
	messages := min(forwardBatchSize, 2*forwardBatchSize/concurrent)
	scanner := cursors.NewScanner(view, now, cursors.Budget{MessagesLeft: messages, BytesLeft: views.MaxInlineBytes / int64(concurrent), LimitsBytes: true})
	selection := &cursors.Selection{Limit: messages}
	end, err := scanner.ScanRange(ctx, selection, record.OffsetRange{Lo: g.Next(), Hi: min(g.Limit(), head.Next)})
	if err != nil {
		return nil, err
	}
	fetches := make([]*logview.Fetch, len(selection.Runs))
	refs := make([]*record.Ref, len(fetches))
	for i := range fetches {
		refs[i] = selection.Runs[i].Loc.Ref
		fetches[i] = &logview.Fetch{Run: &selection.Runs[i]}
	}
	views.Log.PrefetchPayloads(ctx, refs)
	prefetchObjects(ctx, views.Log, refs, fanOutRequests/concurrent)
	if err := views.FetchAll(ctx, fetches, false); err != nil {
		return nil, err
	}
	b := &sharedBatch{
		OffsetRange: record.OffsetRange{Lo: g.Next(), Hi: end}, segment: seg, byScope: make(map[record.Scope][]Message),
		needsClaims: len(view.Aged) > 0 || end == g.Next(),
	}
	for _, fetch := range fetches {
		if fetch.Err != nil {
			return nil, fetch.Err
		}
		b.needsClaims = b.needsClaims || len(fetch.Unreadable) > 0
		for _, d := range fetch.Deliveries {
			d.Segment, d.ClaimedFrom = seg.ID, seg
			b.deliveries = append(b.deliveries, d)
		}
	}
	return b, nil
}

// prefetchObjects caches the small batches that have an object to themselves, with more concurrent reads than a request makes.
func prefetchObjects(ctx context.Context, log *segment.Log, refs []*record.Ref, limit int) {
	const maxBytes = 64 << 10 // a sharedBatch has few larger ones
	refs = slices.DeleteFunc(slices.Compact(slices.Clone(refs)), func(r *record.Ref) bool {
		return r.Inline || r.Count != r.Total || r.Len > maxBytes || log.IsCached(r)
	})
	if min(len(refs), limit) > parallel.Limit {
		parallel.ForAtMost(limit, len(refs), func(i int) {
			_, _, _ = log.Data(ctx, refs[i], refs[i].First, refs[i].Count) // FetchAll repeats a failed read, and reports it
		})
	}
}

// messagesFor returns the messages that pass a subscriber's filters. The caller must not modify them, and must check
// needsClaims afterwards.
func (b *sharedBatch) messagesFor(sub *subscriber) []Message {
	all, decoded := b.byScope[sub.Trigger.Scope]
	if !decoded {
		all = b.decode(sub.Trigger.Scope)
		b.byScope[sub.Trigger.Scope] = all
	}
	var accepted []Message
	for i := range all {
		switch {
		case !sub.accepts(&all[i]):
		case len(accepted) == i: // nothing is copied until a message has been rejected
			accepted = all[: i+1 : i+1]
		default:
			accepted = append(accepted, all[i])
		}
	}
	return accepted
}

func (b *sharedBatch) decode(scope record.Scope) (messages []Message) {
	for i := range b.deliveries {
		eachMessage(&b.deliveries[i], scope, func(m Message, err error) {
			m.memo = new(sync.Map)
			messages = append(messages, m)
			b.needsClaims = b.needsClaims || err != nil
		})
	}
	return messages
}

// accepts applies what a claim would: the recipient of a redriven message and the subscription's filter. It then asks the target.
func (s *subscriber) accepts(m *Message) bool {
	if recipient := segment.TargetSubscription(m.loc.Ref); recipient != "" && recipient != s.Name {
		return false
	}
	if len(s.Filter.Headers) > 0 && !logview.Matches(s.Filter.Headers, m.loc.Ref, &logview.IndexEntry{Headers: m.Headers}) {
		return false
	}
	return s.shared.filter == nil || s.shared.filter.Accepts(s.Name, m)
}
