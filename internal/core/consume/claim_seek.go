package consume

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has what claims do during and after a seek (see seek.go in package topics).

// seekTime is how long claims leave a pending seek to the request that has begun it.
const seekTime = 5 * time.Second

// awaitSeek is the pass of a subscription with a pending seek. It finishes a seek whose request seems to have stopped.
func (c *claimPass) awaitSeek(ctx context.Context) {
	c.incomplete = true
	if due := c.sub.Seek.Began.Add(seekTime); c.now < due || c.req.drainOnly {
		c.noteDue(due)
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), coalescedTimeout) // it may take longer than any caller waits
	defer cancel()
	_, err := c.s.Repairer.FinishSeek(ctx, c.m, c.sub)
	if err == nil {
		_, err = c.s.Catalog.Refresh(ctx, c.m) // a dispatcher keeps its own map
	}
	c.fail(err)
	c.superseded = err == nil
}

// hasMoved reports whether a seek has begun since the request opened its subscription, and so may have missed its claims. On an error it
// returns true. Call it in the process that wrote the claims: its topic cache is usually fresh, so this needs no read.
func (p *longPoll) hasMoved(ctx context.Context) (bool, error) {
	m, err := p.s.Catalog.Open(ctx, p.req.topic)
	if queue.Is(err, queue.KindNotFound) {
		return false, nil
	}
	if err != nil {
		return true, err
	}
	sub := m.Subscriptions[p.sub.Name]
	return m.ID() == p.m.ID() && sub != nil && (sub.ID != p.sub.ID || sub.Seek != nil), nil
}

// revertIfMoved takes back the deliveries of a result after a seek, and reports that. A dispatcher checks for one before each call instead.
func (p *longPoll) revertIfMoved(ctx context.Context, result *Claimed) (bool, error) {
	if len(result.Deliveries) == 0 || p.s.forDispatcher || p.claimedAtOwner {
		return false, nil
	}
	moved, err := p.hasMoved(ctx)
	if !moved {
		return false, nil
	}
	receipts := make([]queue.Receipt, len(result.Deliveries))
	for i := range result.Deliveries {
		d := &result.Deliveries[i]
		receipts[i] = queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)}
	}
	p.s.Revert(ctx, p.req.topic, p.req.subscription, receipts, nil)
	return true, err
}

// keptMessage is a message in a live claim that a seek has kept.
type keptMessage struct {
	id      queue.MessageID
	key     logview.KeyHash
	expires queue.Millis
	// record is the cursor record in which it was last seen.
	record meta.Key
}

// KeptKeys counts, by key, the kept messages that a scan of the record cur would overlook. The rules for keys look only at that record
// and at earlier messages, whereas a replay reaches messages that precede running ones. until is the first expiry among them.
func (c *claimPass) KeptKeys(ctx context.Context, seg *record.Segment, cur *record.Cursor) (keys map[logview.KeyHash]int, until queue.Millis, _ error) {
	if err := c.readKept(ctx); err != nil {
		return nil, 0, err
	}
	ancestors, _ := c.undrainedAncestors(seg)
	keys = make(map[logview.KeyHash]int)
	for _, msg := range c.kept {
		overlooked := !slices.ContainsFunc(ancestors, func(a *record.Segment) bool { return a.ID == msg.id.Segment })
		if msg.id.Segment == seg.ID {
			overlooked = c.req.isFIFO(c.sub) || cur.Leaf != "" && msg.id.Offset >= cur.LeafRange().Hi
		}
		if overlooked && msg.key != logview.NoKey {
			keys[msg.key]++
			until = queue.Earlier(until, msg.expires)
		}
	}
	return keys, until, nil
}

// mayBeReplayed yields the jobs of a claim that may have been sent before a seek.
func (c *claimPass) mayBeReplayed(pc *plannedClaim) iter.Seq[queue.MessageID] {
	return func(yield func(queue.MessageID) bool) {
		if !c.sub.Policy().MayReplay {
			return
		}
		for i := range pc.Runs {
			run := &pc.Runs[i]
			if run.Loc.Ref != nil && run.Loc.Ref.VisibleAt() > c.sub.Modified {
				continue
			}
			for off := run.Lo; off < run.Hi; off++ {
				if !yield(queue.MessageID{Segment: pc.seg.ID, Offset: off}) {
					return
				}
			}
		}
	}
}

// endRetriedJobs takes the earlier messages of retried jobs out of the pass's claims, and ends them. A replay would otherwise start such a
// job beside its retry, and although that was cancelled.
func (c *claimPass) endRetriedJobs(ctx context.Context, records *cursors.JobRecords) error {
	var ended []plannedClaim
	for i := range c.claims {
		var retried []record.OffsetRange
		for id := range c.mayBeReplayed(&c.claims[i]) {
			if records.WasRetried(id) {
				retried = append(retried, record.OffsetRange{Lo: id.Offset, Hi: id.Offset + 1})
			}
		}
		if len(retried) > 0 {
			ended = append(ended, c.claims[i].cut(rangeset.Union(retried)))
		}
	}
	if len(ended) == 0 {
		return nil
	}
	c.claims = slices.DeleteFunc(c.claims, func(pc plannedClaim) bool { return len(pc.Runs) == 0 })
	c.leaveUnfinished()
	err := c.endUnrecorded(ctx, ended)
	if err != nil {
		c.s.revertClaims(ctx, ended)
	}
	return err
}

// readKept sets c.kept, once for each pass. A process searches the cursors once, and then reads only the records that had kept claims.
func (c *claimPass) readKept(ctx context.Context) (err error) {
	if c.hasReadKept {
		return nil
	}
	kept, known := c.s.cache.kept.Get(c.sub.ID)
	if known {
		kept, err = c.stillKept(ctx, kept)
	} else {
		kept, err = c.searchKept(ctx)
	}
	if err != nil {
		return err
	}
	c.s.cache.kept.Add(c.sub.ID, kept)
	c.kept, c.hasReadKept = kept, true
	return nil
}

// searchKept finds the kept messages in all records of their cursors.
func (c *claimPass) searchKept(ctx context.Context) (kept []keptMessage, _ error) {
	for _, id := range c.sub.Kept.Segments {
		seg, err := c.m.Find(ctx, id)
		if err != nil {
			return nil, err
		}
		first, err := c.s.Cursors.Read(ctx, record.CursorKey(c.sub.ID, id))
		if err != nil {
			return nil, err
		}
		if seg == nil || first == nil {
			continue
		}
		sc := cursors.NewScanner(c.s.Views.NewView(c.m, seg, c.now), c.now, cursors.Budget{})
		seen := make(map[queue.Offset]bool) // a split may move a message during the search
		add := func(cur *record.Cursor) error {
			return sc.EachKey(ctx, cursors.InLiveClaims(cur, c.now), func(from queue.Offset, keys []logview.KeyHash) {
				for i, key := range keys {
					off := from + queue.Offset(i)
					if expires := c.keptUntil(cur, off); expires != 0 && !seen[off] {
						seen[off] = true
						kept = append(kept, keptMessage{id: queue.MessageID{Segment: id, Offset: off}, key: key, expires: expires, record: cur.Key()})
					}
				}
			})
		}
		if err := add(first); err != nil {
			return nil, err
		}
		for leaf, err := range c.s.Cursors.AllLeaves(ctx, first) {
			if err == nil {
				err = add(leaf)
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return kept, nil
}

// stillKept returns those of the messages that are still in their claims.
func (c *claimPass) stillKept(ctx context.Context, before []keptMessage) (kept []keptMessage, _ error) {
	var keys []meta.Key
	position := make(map[meta.Key]int)
	for _, msg := range before {
		if _, listed := position[msg.record]; !listed {
			position[msg.record] = len(keys)
			keys = append(keys, msg.record)
		}
	}
	items, err := meta.GetEach(ctx, c.s.Meta, keys, func(key meta.Key) meta.Key { return key })
	if err != nil {
		return nil, err
	}
	for _, msg := range before {
		cur, _ := items[position[msg.record]].Record.(*record.Cursor)
		if cur == nil || cur.Leaves.End != 0 && c.keptUntil(cur, msg.id.Offset) == 0 { // a split may have moved it
			if cur, err = c.findRecordOf(ctx, msg.id); err != nil {
				return nil, err
			}
		}
		msg.expires = c.keptUntil(cur, msg.id.Offset)
		if msg.expires != 0 {
			msg.record = cur.Key()
			kept = append(kept, msg)
		}
	}
	return kept, nil
}

// findRecordOf returns the cursor record that is responsible for a message, or nil.
func (c *claimPass) findRecordOf(ctx context.Context, id queue.MessageID) (*record.Cursor, error) {
	seg, err := c.m.Find(ctx, id.Segment)
	if seg == nil || err != nil {
		return nil, err
	}
	return (&receiptSet{s: c.s, m: c.m, sub: c.sub, seg: seg}).readRecordOf(ctx, id.Offset)
}

// keptUntil returns when the kept claim of a message expires, or 0 unless it is in a live one. cur may be nil.
func (c *claimPass) keptUntil(cur *record.Cursor, off queue.Offset) queue.Millis {
	if cur == nil {
		return 0
	}
	for _, claim := range cur.Claims {
		for _, p := range claim.Parts {
			if p.Lo <= off && off < p.Hi && p.Expires > c.now && c.sub.Kept.MayInclude(&claim) {
				return p.Expires
			}
		}
	}
	return 0
}

// forgetKept removes the note of kept claims from the subscription if the pass has found that they have all ended, so that new processes
// need not search for them. If the write fails, a later pass makes it.
func (c *claimPass) forgetKept(ctx context.Context) {
	if !c.hasReadKept || len(c.kept) > 0 || c.forgotKept {
		return
	}
	c.forgotKept = true
	old, version, err := meta.Fetch[*record.Subscription](ctx, c.s.Meta, c.sub.Key())
	if err != nil || old.ID != c.sub.ID || old.Kept == nil {
		return
	}
	next := *old
	next.Kept = nil
	if _, err := c.s.Meta.Apply(ctx, meta.Put{Record: &next, If: meta.At(version), Version: meta.NewVersion(c.s.IDs)}); err == nil {
		_, _ = c.s.Catalog.Refresh(ctx, c.m)
	}
}
