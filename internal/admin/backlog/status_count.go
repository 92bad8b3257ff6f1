package backlog

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// messageState is the state of an unfinished message in a subscription.
type messageState int

const (
	stateClaimable messageState = iota
	stateInFlight
	// stateHidden is a message that has failed, and is waiting for its next delivery or for the claim that moves it to
	// the dead-letter topic.
	stateHidden
	numStates
)

// unfinishedRange is a range of messages in the same state that a cursor does not mark as done.
type unfinishedRange struct {
	record.OffsetRange
	state messageState
	// entry is the claim part or retry that holds the messages. It is zero for messages that were never claimed.
	entry pendingRange
	// key is the hash of their key if they are in its chain, and otherwise logview.NoKey.
	key logview.KeyHash

	// backlogCounter.count sets the other fields. existing counts the messages that can still be delivered. firstRef has the
	// first of them, at or after firstOffset; it is nil if no ref was read.
	existing    uint64
	firstOffset queue.Offset
	firstRef    *record.Ref

	// longInFlight is set by Examination.MarkHolders.
	longInFlight bool
	// overdue has the messages whose handlers ignore their timeout. Examine sets it.
	overdue []queue.Offset
}

// appendUnfinished appends the claims and retries of a cursor record to ranges.
func appendUnfinished(ranges []unfinishedRange, sub *record.Subscription, cur *record.Cursor, now queue.Millis) []unfinishedRange {
	key := logview.NoKey
	if chain := cur.Chain(); chain != "" && chain != cursors.ChainOf(logview.NoKey, cur.LeafRange().Lo) {
		key = logview.KeyHash(chain.Number())
	}
	for _, entry := range pendingRanges(sub, cur, now) {
		r := unfinishedRange{OffsetRange: entry.OffsetRange, entry: entry, key: key}
		switch {
		case entry.state == PendingInFlight:
			r.state = stateInFlight
		case entry.until > now || sub.Exhausted(entry.attempts):
			r.state = stateHidden
		}
		ranges = append(ranges, r)
	}
	return ranges
}

// unreadable reports whether the payload of the messages was missing or damaged when they were last claimed.
func (r *unfinishedRange) unreadable() bool {
	return r.state != stateInFlight && r.entry.reason == cursors.ReasonUnreadable
}

// appendAsClaimable appends the messages of r that ranges does not cover, as if all of them were claimable.
func appendAsClaimable(ranges []unfinishedRange, r record.OffsetRange) []unfinishedRange {
	known := make([]record.OffsetRange, len(ranges))
	for i := range ranges {
		known[i] = ranges[i].OffsetRange
	}
	for _, rest := range rangeset.Subtract([]record.OffsetRange{r}, rangeset.Union(known)) {
		ranges = append(ranges, unfinishedRange{OffsetRange: rest})
	}
	return ranges
}

// readLimit limits the reads of one request. It is safe for concurrent use.
type readLimit struct {
	limit int64
	used  atomic.Int64
}

// take uses up one read, and reports whether it is within the limit.
func (l *readLimit) take() bool { return l.used.Add(1) <= l.limit }

// backlogCounter counts those of a segment's unfinished messages that still exist. A cursor learns that messages have
// expired or were dropped only when a claim reaches them. Until then only their refs show it or, if a batch mixes
// expiry times, its index.
type backlogCounter struct {
	// view must have its head loaded.
	view *logview.View
	// reads limits pages and indexes, whether cached or not. The first page is free, so that every segment reports its
	// oldest message.
	reads *readLimit
	// filter is the subscription's. indexReader reads the indexes for it, several at a time.
	filter      queue.HeaderFilter
	indexReader *cursors.Scanner
	// stopAtOldest ends the count at the first message.
	stopAtOldest bool
	// cancelled has the cancelled jobs of a job queue. They count only in flight, and then also in stopping.
	cancelled []record.OffsetRange
	stopping  uint64

	byState    [numStates]uint64
	unreadable uint64
	expiry     expiryCount
	// oldest is when the first counted message became visible; 0 if there is none.
	oldest queue.Millis
	// upperBound is set if some messages were counted without being examined.
	upperBound bool
	// damaged is set if a page of refs is unreadable.
	damaged bool
	// refMessages and refBytes are the totals of the refs that were examined.
	refMessages, refBytes uint64

	// lastRef is the ref that was examined last, and lastIndex its index entries, if they were read.
	lastRef   segment.Located
	lastIndex []logview.IndexEntry
}

// count counts the messages in ranges. It goes in offset order, so that it reads each page once.
func (c *backlogCounter) count(ctx context.Context, ranges []unfinishedRange) error {
	slices.SortFunc(ranges, func(a, b unfinishedRange) int { return cmp.Compare(a.Lo, b.Lo) })
	var next queue.Offset // ranges can overlap, if a record was split while the cursor was being read
	for i, r := range ranges {
		if r.state != stateInFlight {
			r.Lo = max(r.Lo, c.view.Start)
		}
		for r.Lo = max(r.Lo, next); r.Lo < r.Hi; r.Lo = next {
			if end := c.endOfCancels(r); end > r.Lo { // a long run of them must not use up the reads
				next = end
				continue
			}
			n, end, err := c.countPrefix(ctx, r)
			if err != nil {
				return err
			}
			if r.state == stateInFlight {
				c.stopping += uint64(c.cancelledIn(r.Lo, end))
			} else if n == end-r.Lo { // otherwise none exists, or countByIndex has left them out
				n -= c.cancelledIn(r.Lo, end)
			}
			next = end
			c.byState[r.state] += uint64(n)
			if ranges[i].existing == 0 {
				ranges[i].firstOffset, ranges[i].firstRef = r.Lo, c.lastRef.Ref
			}
			ranges[i].existing += uint64(n)
			if r.unreadable() {
				c.unreadable += uint64(n)
			}
			if n > 0 && c.oldest == 0 && c.lastRef.Ref != nil {
				c.oldest = c.lastRef.Ref.VisibleAt()
			}
			if n > 0 && c.stopAtOldest {
				return nil
			}
		}
	}
	return nil
}

// countPrefix counts the existing messages in a prefix of r, usually one ref, and returns where that prefix ends.
func (c *backlogCounter) countPrefix(ctx context.Context, r unfinishedRange) (n, end queue.Offset, _ error) {
	v := c.view
	if r.state == stateInFlight && c.oldest != 0 {
		return r.Hi - r.Lo, r.Hi, nil
	}
	if end := min(r.Hi, v.Start); r.Lo < end { // in a live claim, and so unfinished although they have no ref
		return end - r.Lo, end, nil
	}
	pagedEnd := min(r.Hi, v.Head.TailFirst)
	if _, loaded := v.LoadedRefAt(r.Lo); !loaded && r.Lo < pagedEnd && (c.lastRef.Ref != nil || c.upperBound) && !c.reads.take() {
		c.upperBound = true
		if ref := c.lastRef.Ref; ref != nil && ref.PartlyExpired(v.Now) {
			c.expiry.unexaminedTTL = ref.MinExpires.Sub(ref.VisibleAt())
		}
		return pagedEnd - r.Lo, pagedEnd, nil
	}
	loc, ok, err := v.ReadableRefAt(ctx, r.Lo)
	if err != nil || !ok {
		c.upperBound, c.damaged = true, true
		return r.Hi - r.Lo, r.Hi, err
	}
	if loc.Ref != c.lastRef.Ref {
		c.lastRef, c.lastIndex = loc, nil
		c.refMessages, c.refBytes = c.refMessages+uint64(loc.Ref.Count), c.refBytes+uint64(loc.Ref.Bytes)
	}
	r.Hi = min(r.Hi, loc.End())
	switch dropped := cursors.DroppedOf(v, loc.Ref, v.Now); {
	case r.state == stateInFlight: // a consumer has the messages, whether or not they are dropped
	case dropped == cursors.AllDropped:
		if v.ExpiredForReader(loc.Ref) {
			c.expiry.addRun(loc, r, len(c.filter) > 0)
		}
		return 0, r.Hi, nil
	case dropped == cursors.SomeDropped, len(c.filter) > 0:
		n, err = c.countByIndex(ctx, r)
		return n, r.Hi, err
	}
	return r.Hi - r.Lo, r.Hi, nil
}

// countByIndex counts the messages of r, within lastRef, that match the filter and have not expired.
func (c *backlogCounter) countByIndex(ctx context.Context, r unfinishedRange) (n queue.Offset, err error) {
	loc := c.lastRef
	if c.lastIndex == nil && c.reads.take() {
		if len(c.filter) > 0 {
			if c.indexReader == nil {
				c.indexReader = cursors.NewScanner(c.view, c.view.Now, cursors.Budget{})
			}
			// Asking for keys reads the following indexes in parallel.
			if _, err := c.indexReader.KeysWithIndex(ctx, loc, r.OffsetRange, c.view.Head.Next); err != nil {
				return 0, err
			}
		}
		c.lastIndex, err = c.view.IndexEntries(ctx, loc, record.OffsetRange{Lo: loc.Offset, Hi: loc.End()})
	}
	if c.lastIndex == nil {
		c.upperBound = true
		return r.Hi - r.Lo, err
	}
	for i, entry := range c.lastIndex[r.Lo-loc.Offset : r.Hi-loc.Offset] {
		switch off := r.Lo + queue.Offset(i); {
		case !logview.Matches(c.filter, loc.Ref, &entry), c.cancelledIn(off, off+1) > 0:
		case !cursors.HasExpired(entry.Expires, c.view.Now):
			n++
		default:
			c.expiry.addEntry(loc.Ref, entry.Expires, r.failures() > 0)
		}
	}
	return n, nil
}
