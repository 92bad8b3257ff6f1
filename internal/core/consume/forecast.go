package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// forecastRecheck is how long a forecast lasts that an expiry, or a claim in a leaf, can overturn. It is less than the time between
// two ticks of the leader function.
const forecastRecheck = 50 * time.Second

// Forecast says when a subscription needs its next claim, unless a message is appended or an operator intervenes.
type Forecast struct {
	// Due is when a claim has work, or 0 if all messages are finished. In doubt, it is too early.
	Due queue.Millis
	// RecheckAt, unless 0, is when to ask again, because a release, an ack or an expiry can bring Due forward.
	RecheckAt queue.Millis
}

// Forecast writes nothing, and usually reads only each segment's cursor and head. It does not distinguish between due times up
// to soon. It ignores delayed messages, pauses and rate limits.
func (s *Service) Forecast(ctx context.Context, m *catalog.Map, sub *record.Subscription, soon queue.Millis) (Forecast, error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return Forecast{}, err
	}
	pass := s.newClaimPass(&claimRequest{limits: cursors.Budget{MessagesLeft: 1}}, m, sub, nil)
	dueNow := Forecast{Due: pass.now}
	if sub.Seek != nil { // a claim may have to finish it
		return dueNow, nil
	}
	unfinished, err := parallel.Map(s.Cursors.UndrainedSegments(m, sub), func(seg *record.Segment) (*segmentTurn, error) {
		return pass.readUnfinished(ctx, seg)
	})
	if err != nil || m.Partial() {
		return dueNow, err
	}
	unfinished = slices.DeleteFunc(unfinished, func(turn *segmentTurn) bool { return turn == nil })

	var f Forecast
	var ready []*segmentTurn // these have messages that wait for no time
	for _, turn := range unfinished {
		due, next := cursors.DueEntries(sub, turn.first, pass.now)
		if turn.beyondHead || slices.ContainsFunc(due, func(d cursors.DueEntry) bool { return sub.Exhausted(d.Attempts) }) {
			return dueNow, nil
		}
		inLeaves, err := pass.leavesDue(ctx, turn.first)
		if err != nil {
			return dueNow, err
		}
		f.Due = queue.Earlier(f.Due, queue.Earlier(next, inLeaves))
		if len(due) > 0 || turn.first.Next < turn.view.Head.Next {
			ready = append(ready, turn)
		}
		switch {
		case cursors.CountLive(turn.first, pass.now) > 0:
			f.RecheckAt = pass.now
		case len(ready) > 0, inLeaves != 0, len(turn.first.Claims) > 0:
			f.RecheckAt = queue.Earlier(f.RecheckAt, pass.now.Add(forecastRecheck))
		}
	}
	if len(unfinished) > 0 && f.Due <= soon {
		return dueNow, nil
	}
	for _, turn := range ready {
		if blocked, err := pass.isBlocked(ctx, turn, unfinished); !blocked {
			return dueNow, err
		}
	}
	for _, turn := range unfinished {
		at, err := pass.droppedDue(ctx, turn)
		if err != nil {
			return dueNow, err
		}
		f.Due = queue.Earlier(f.Due, at)
	}
	f.Due = queue.Earlier(f.Due, pass.nextDue)
	return f, nil
}

// readUnfinished reads a segment's cursor and head. It returns nil if the subscription has finished all messages there.
func (c *claimPass) readUnfinished(ctx context.Context, seg *record.Segment) (_ *segmentTurn, err error) {
	v := c.s.Views.NewView(c.m, seg, c.now).ForSubscription(c.sub)
	if !c.s.SaveRoundTrips { // a segment that has no messages for the subscription then costs only one read
		if err := v.LoadHead(ctx); err != nil || c.sub.StartOffset(seg, v.Head) == v.Head.Next {
			return nil, err
		}
	}
	turn := &segmentTurn{seg: seg, view: v}
	if turn.first, err = c.s.readCursor(ctx, record.CursorKey(c.sub.ID, seg.ID), v); err != nil {
		return nil, err
	}
	if err := v.LoadHead(ctx); err != nil {
		return nil, err
	}
	if err := v.SkipAged(ctx); err != nil {
		return nil, err
	}
	if turn.first == nil {
		turn.first = cursors.Initial(c.sub, seg, v.Head)
	}
	turn.beyondHead = v.IsBeyondHead(turn.first.Next)
	if cursors.IsSettled(v, turn.first) {
		return nil, nil
	}
	return turn, nil
}

// leavesDue returns when a claim must look at a cursor's leaves, or 0 if it has none.
func (c *claimPass) leavesDue(ctx context.Context, cur *record.Cursor) (queue.Millis, error) {
	if cur.Leaves.End == 0 {
		return 0, nil
	}
	q := record.LeavesDue(cur.Subscription, cur.Segment)
	q.Limit = 1
	page, err := c.s.Meta.Query(ctx, q)
	if err == nil && len(page.Items) > 0 {
		if first, ok := page.Items[0].Record.(*record.LeafDue); ok {
			return max(first.At, c.now), nil
		}
	}
	return c.now, err // a claim has to record that the leaves are finished
}

// isBlocked reports whether all of the ready messages in a cursor's first record wait for earlier messages. It plans a claim
// without writing it, so that the same rules decide.
func (c *claimPass) isBlocked(ctx context.Context, turn *segmentTurn, unfinished []*segmentTurn) (bool, error) {
	switch {
	case !c.sub.TracksKeys():
		return false, nil
	case c.s.Cursors.OpensByKey(c.sub):
		g := newClaimGroup([]*claimWaiter{{pass: c, turn: turn}}, nil)
		if open, err := g.readAncestors(ctx, turn); !open {
			return false, err
		}
	default:
		ancestors, _ := c.undrainedAncestors(turn.seg)
		if slices.ContainsFunc(unfinished, func(other *segmentTurn) bool { return slices.Contains(ancestors, other.seg) }) {
			return true, nil
		}
	}
	p, err := c.plan(ctx, turn.attemptOnFirstRecord(), turn.first, c.MessagesLeft)
	if err != nil {
		return false, err
	}
	c.nextDue = queue.Earlier(c.nextDue, p.nextDue) // an earlier message may be dropped before it is due
	return !p.hasChanges() && !p.scanTruncated, nil
}
