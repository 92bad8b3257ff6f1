package consume

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// standing is what a message that is not done is to its subscription.
type standing int

const (
	claimable standing = iota
	claimed
	// hidden has failed, and waits for its next delivery or for the claim that moves it to the dead-letter topic.
	hidden
	standings
)

// unfinished is a range of messages that a cursor does not have as done.
type unfinished struct {
	record.OffsetRange
	is         standing
	unreadable bool
}

// appendUnfinished adds the claims and retries of a record of a cursor.
func appendUnfinished(list []unfinished, sub *record.Subscription, cur *record.Cursor, now queue.Millis) []unfinished {
	failed := func(attempts uint32, until queue.Millis) standing {
		if until > now || sub.Exhausted(attempts) {
			return hidden
		}
		return claimable
	}
	for _, cl := range cur.Claims {
		for _, p := range cl.Parts {
			is := claimed
			if p.Expires <= now {
				is = failed(cl.Attempt, sub.RedeliverAt(cl.Attempt, p.Expires))
			}
			list = append(list, unfinished{OffsetRange: p.OffsetRange, is: is})
		}
	}
	for _, r := range cur.Retries {
		list = append(list, unfinished{r.OffsetRange, failed(r.Attempts, r.NotBefore), r.Reason == reasonUnreadable})
	}
	return list
}

// allowance is how much the counts of one call may still read. Safe for concurrent use.
type allowance struct {
	most int64
	used atomic.Int64
}

func (a *allowance) take() bool { return a.used.Add(1) <= a.most }

// census counts those of a segment's unfinished messages that still exist. A cursor learns that messages have expired or were
// dropped only when a claim comes to them; until then only their refs tell, and where a batch mixes expiries its index.
type census struct {
	// view has read the head.
	view *view
	// reads are for pages and indexes, cached or not. The first page is free, so that every segment has its oldest message.
	reads *allowance
	// filter is the subscription's; reader reads the indexes for it, several at a time.
	filter queue.HeaderFilter
	reader *scan
	// untilOldest ends the count at the first message.
	untilOldest bool

	of         [standings]uint64
	unreadable uint64
	// oldest is when the first message that was counted became visible; 0 if there is none.
	oldest queue.Millis
	// unseen says that some were counted without a look at them.
	unseen bool

	// last is the ref that was looked at last, and index its records, if they were read.
	last  segment.Located
	index []rec
}

// count goes through list in the order of offsets, so that it needs each page once.
func (c *census) count(ctx context.Context, list []unfinished) error {
	slices.SortFunc(list, func(a, b unfinished) int { return cmp.Compare(a.Lo, b.Lo) })
	var next queue.Offset // a record that is split while it is read gives some messages twice
	for _, u := range list {
		for u.Lo = max(u.Lo, next, c.view.start); u.Lo < u.Hi; u.Lo = next {
			n, end, err := c.step(ctx, u)
			if err != nil {
				return err
			}
			next = end
			c.of[u.is] += uint64(n)
			if u.unreadable {
				c.unreadable += uint64(n)
			}
			if n > 0 && c.oldest == 0 && c.last.Ref != nil {
				c.oldest = c.last.Ref.VisibleAt()
			}
			if n > 0 && c.untilOldest {
				return nil
			}
		}
	}
	return nil
}

// step says how many messages exist from the start of u up to end.
func (c *census) step(ctx context.Context, u unfinished) (n, end queue.Offset, _ error) {
	v := c.view
	if u.is == claimed && c.oldest != 0 {
		return u.Hi - u.Lo, u.Hi, nil
	}
	paged := min(u.Hi, v.head.TailFirst)
	if _, have := find(v.refs, u.Lo); !have && u.Lo < paged && (c.last.Ref != nil || c.unseen) && !c.reads.take() {
		c.unseen = true
		return paged - u.Lo, paged, nil
	}
	loc, ok, err := v.s.refAt(ctx, v, u.Lo)
	if err != nil || !ok {
		c.unseen = true
		return u.Hi - u.Lo, u.Hi, err
	}
	if loc.Ref != c.last.Ref {
		c.last, c.index = loc, nil
	}
	u.Hi = min(u.Hi, loc.End())
	switch {
	case u.is == claimed: // its consumer has it, expired or not
	case v.expired(loc.Ref, v.now):
		return 0, u.Hi, nil
	case loc.Ref.PartlyExpired(v.now), len(c.filter) > 0:
		n, err = c.byIndex(ctx, u.OffsetRange)
		return n, u.Hi, err
	}
	return u.Hi - u.Lo, u.Hi, nil
}

// byIndex counts the messages of the last ref that match and have not expired.
func (c *census) byIndex(ctx context.Context, r record.OffsetRange) (n queue.Offset, err error) {
	if c.index == nil && c.reads.take() {
		if len(c.filter) > 0 {
			if c.reader == nil {
				c.reader = newScan(c.view, c.view.now, limits{})
			}
			if _, err := c.reader.keys(ctx, c.last, r, c.view.head.Next); err != nil {
				return 0, err
			}
		}
		c.index, err = c.view.records(ctx, c.last, record.OffsetRange{Lo: c.last.Offset, Hi: c.last.End()})
	}
	if c.index == nil {
		c.unseen = true
		return r.Hi - r.Lo, err
	}
	for _, rec := range c.index[r.Lo-c.last.Offset : r.Hi-c.last.Offset] {
		if (rec.expires == 0 || rec.expires > c.view.now) && matches(c.filter, c.last.Ref, &rec) {
			n++
		}
	}
	return n, nil
}
