package backlog

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds the messages that have passed their time to live before the subscription finished them. They are found
// only until a claim skips them, which leaves a record.SkippedExpiry.

const (
	// recentExpiry is how long an expired message is counted.
	recentExpiry = 24 * time.Hour
	// filteredExpiryRefs is how many expired refs of a segment, the newest, are compared with the subscription's filter.
	filteredExpiryRefs = 16
)

// expiryCount counts the expired messages that a backlogCounter passes. The zero value counts nothing.
type expiryCount struct {
	// An expiry counts if it is after since, and the message became visible when the subscription existed.
	since, created queue.Millis
	messages       uint64
	// failed counts those among them that waited for a retry.
	failed uint64
	last   queue.Millis
	// unfiltered are expired messages to which the filter has yet to be applied.
	unfiltered []expiredRun
	// unexaminedTTL is the time to live of the last examined ref, if the count ran out of reads among expired messages.
	unexaminedTTL time.Duration
}

type expiredRun struct {
	logview.Run
	failed bool
}

// newExpiryCount ignores the messages from before the subscription's creation, and those that expired before its last seek.
func newExpiryCount(sub *record.Subscription, now queue.Millis) expiryCount {
	if sub.Trigger != nil && sub.Trigger.SNS.FilterPolicy != "" {
		return expiryCount{} // only the trigger can apply the policy
	}
	return expiryCount{since: max(sub.Started(), now.Add(-recentExpiry)), created: sub.Created}
}

func (x *expiryCount) counts(expiry queue.Millis) bool { return x.since != 0 && expiry > x.since }

func (x *expiryCount) add(messages uint64, expiry queue.Millis, failed bool) {
	if messages == 0 || !x.counts(expiry) {
		return
	}
	x.messages += messages
	x.last = max(x.last, expiry)
	if failed {
		x.failed += messages
	}
}

// addEntry adds one message of a ref.
func (x *expiryCount) addEntry(ref *record.Ref, expiry queue.Millis, failed bool) {
	if ref.VisibleAt() >= x.created {
		x.add(1, expiry, failed)
	}
}

// addRun adds messages of a ref that has expired as a whole.
func (x *expiryCount) addRun(loc segment.Located, r unfinishedRange, filtered bool) {
	failed := r.failures() > 0
	switch {
	case loc.Ref.VisibleAt() < x.created:
	case !filtered:
		x.add(uint64(r.Len()), loc.Ref.MaxExpires, failed)
	case x.counts(loc.Ref.MaxExpires):
		run := expiredRun{logview.Run{Loc: loc, OffsetRange: r.OffsetRange}, failed}
		x.unfiltered = append(x.unfiltered[max(0, len(x.unfiltered)+1-filteredExpiryRefs):], run)
	}
}

// examineExpiry sets Progress.ExpiredUnread. It reads nothing unless a subscription with a filter has expired messages.
func (e *Examination) examineExpiry(ctx context.Context, m *catalog.Map) error {
	total := newExpiryCount(e.sub, e.Now)
	var overtaken uint64
	for _, c := range e.segments {
		if c.err != nil {
			continue
		}
		x := &c.counter.expiry
		for _, run := range x.unfiltered {
			entries, err := c.view.IndexEntries(ctx, run.Loc, run.OffsetRange)
			if err != nil {
				return err
			}
			for i := range entries {
				if logview.Matches(e.sub.Filter.Headers, run.Loc.Ref, &entries[i]) {
					x.add(1, entries[i].Expires, run.failed)
				}
			}
		}
		if x.unexaminedTTL > 0 { // assume that the later messages expire alike
			x.last = max(x.last, min(e.Now, c.view.Head.LastAppend.Add(x.unexaminedTTL)))
		}
		total.add(x.messages, x.last, false)
		total.failed += x.failed
		overtaken += c.overtaken
	}
	// The compactor has dropped messages that the cursor never reached. Those that it did not count as lost had expired.
	if e.retained != nil && len(e.sub.Filter.Headers) == 0 && m.Topic.Config.Compaction == "" {
		expired := e.retained.Dropped[record.DropExpired]
		total.add(min(expired.Messages, overtaken-min(overtaken, e.retained.Unread[e.sub.Name])), expired.Last, false)
	}
	p := &e.Progress
	p.ExpiredUnread, p.ExpiredFailing, p.LastExpiry = total.messages, total.failed, total.last
	return nil
}

// countOvertaken returns a lower bound of the messages that retention has removed from the segment of c before any claim
// reached them. cur is nil if the subscription has no cursor there.
func countOvertaken(sub *record.Subscription, c *segmentCount, cur *record.Cursor) uint64 {
	from, hasStart := sub.Cut[c.seg.ID]
	switch {
	case cur != nil:
		from = max(from, cur.Next)
	case sub.StartsAfter(c.seg), !hasStart && sub.Started() > c.seg.Created.Add(queue.ClockSlack):
		return 0 // the messages may have been gone before the subscription started
	}
	start := c.view.Head.Start
	from = max(from, c.view.Map.Topic.Start.At(c.seg.ID, c.seg.Epoch).Offset)
	return uint64(start - min(start, from))
}
