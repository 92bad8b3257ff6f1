package backlog

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds the messages behind a subscription's problems. That takes reads of batch indexes, which the status of
// a healthy subscription does not make.

const (
	// keyScanRefs limits the refs that the search for blocked keys examines. The segments share them, but each gets at least
	// minKeyScanRefs.
	keyScanRefs    = 128
	minKeyScanRefs = 4
	// firstMessageRefs limits the refs that are examined to find the first existing message of a range.
	firstMessageRefs = 2
)

// Inspection names the messages behind a subscription's problems. Each is nil if there is no such message.
type Inspection struct {
	// Oldest is the oldest unfinished message. Failing, Exhausted and Unreadable are the oldest of the messages that
	// Progress.Failing, Progress.Exhausted and Status.Unreadable count.
	Oldest, Failing, Exhausted, Unreadable *PendingMessage
	// Interrupted is the oldest of the messages that Progress.Interrupted counts.
	Interrupted *PendingMessage
	// InFlight is the message of Progress.LongestInFlight, or the one for which that waits. Overdue is the first of Progress.Overdue.
	InFlight, Overdue *HeldMessage
	// Keys is nil unless the subscription has rules by key, and failing messages.
	Keys *BlockedKeys
	// Held is like Keys, with the messages that MarkHolders has found in place of failing ones.
	Held *BlockedKeys
}

// BlockedKeys describes the messages that wait behind failing ones.
type BlockedKeys struct {
	// Holders counts the failing messages that others wait for, and Holder is the first of them. HolderFailures is the number
	// of its failed deliveries.
	Holders        uint64
	Holder         *PendingMessage
	HolderFailures uint32
	// Blocked counts the messages that wait. Partial is set if not all messages were examined, so that there may be more.
	Blocked uint64
	Partial bool
	// HoldsSuccessors is set if messages of other keys wait too, because they are in a segment that opens only when a
	// holder's segment is drained.
	HoldsSuccessors bool
	// ClaimableSince is like Progress.ClaimableSince, for the examined messages that are not blocked.
	ClaimableSince queue.Millis
}

// Inspect reads the keys of the messages that matter for a diagnosis. It reads a few indexes, and about keyScanRefs more if
// keys may be blocked. If a read fails or ctx ends, the result lacks keys, and BlockedKeys is Partial.
func (e *Examination) Inspect(ctx context.Context) Inspection {
	in := Inspection{
		Oldest:      e.oldestMessage(ctx, func(*unfinishedRange) bool { return true }),
		Failing:     e.oldestMessage(ctx, func(r *unfinishedRange) bool { return r.failing() && !r.unreadable() && !e.isExhausted(r) }),
		Exhausted:   e.oldestMessage(ctx, e.isExhausted),
		Unreadable:  e.oldestMessage(ctx, (*unfinishedRange).unreadable),
		Interrupted: e.oldestMessage(ctx, (*unfinishedRange).keepsBeingInterrupted),
		InFlight:    e.heldMessage(ctx, e.longest),
		Overdue:     e.heldMessage(ctx, e.overdue),
	}
	if e.sub.TracksKeys() && e.Progress.Failing+e.Progress.Exhausted+e.Status.Unreadable > 0 {
		in.Keys = e.blockedKeys(ctx, (*unfinishedRange).failing)
	}
	if e.hasHolders {
		in.Held = e.blockedKeys(ctx, func(r *unfinishedRange) bool { return r.longInFlight })
	}
	return in
}

// oldestMessage returns the oldest message of the ranges that match, or nil.
func (e *Examination) oldestMessage(ctx context.Context, match func(*unfinishedRange) bool) *PendingMessage {
	var oldest *position
	for _, c := range e.segmentsByEpoch() {
		i := slices.IndexFunc(c.ranges, func(r unfinishedRange) bool { return r.existing > 0 && r.firstRef != nil && match(&r) })
		if i >= 0 && (oldest == nil || c.ranges[i].firstRef.VisibleAt() < oldest.in.firstRef.VisibleAt()) {
			oldest = &position{c, &c.ranges[i], c.ranges[i].firstOffset}
		}
	}
	if oldest == nil {
		return nil
	}
	// The range may begin with messages that have expired or do not match the filter.
	e.eachMessage(ctx, oldest.segment, oldest.in, &readLimit{limit: firstMessageRefs}, func(m examined) bool {
		oldest.offset = m.offset
		return false
	})
	return oldest.describe(ctx)
}

// segmentsByEpoch returns the segments that have unfinished messages, predecessors first.
func (e *Examination) segmentsByEpoch() []*segmentCount {
	segments := slices.DeleteFunc(slices.Clone(e.segments), func(c *segmentCount) bool {
		return c.err != nil || c.status.Ready+c.status.InFlight+c.status.Delayed == 0
	})
	slices.SortStableFunc(segments, func(a, b *segmentCount) int { return cmp.Compare(a.seg.Epoch, b.seg.Epoch) })
	return segments
}

// position locates an unfinished message.
type position struct {
	segment *segmentCount
	in      *unfinishedRange
	offset  queue.Offset
}

func (p *position) describe(ctx context.Context) *PendingMessage {
	msg := p.in.entry.message(p.segment.seg.ID, p.offset)
	msg.State = cmp.Or(msg.State, PendingReady)
	msg.Overdue = slices.Contains(p.in.overdue, p.offset)
	_, _ = describe(ctx, p.segment.view, &msg) // after an error, the message only lacks its key
	return &msg
}

// examined is an unfinished message whose index entry has been read.
type examined struct {
	position
	key     logview.KeyHash
	visible queue.Millis
}

// eachMessage calls yield for the messages of r that can still be delivered, until it returns false. It examines no more
// refs than the limit allows, stops at an error, and reports whether it reached the end of r.
func (e *Examination) eachMessage(
	ctx context.Context, c *segmentCount, r *unfinishedRange, refs *readLimit, yield func(examined) bool,
) (complete bool) {
	for off := max(r.firstOffset, c.view.Start); off < r.Hi && r.existing > 0; {
		if !refs.take() {
			return false
		}
		loc, ok, err := c.view.ReadableRefAt(ctx, off)
		if err != nil || !ok {
			return false
		}
		run := record.OffsetRange{Lo: max(off, loc.Offset), Hi: min(r.Hi, loc.End())}
		off = run.Hi
		if run.Lo >= run.Hi || cursors.DroppedOf(c.view, loc.Ref, e.Now) == cursors.AllDropped {
			continue
		}
		entries, err := c.view.IndexEntries(ctx, loc, run)
		if err != nil {
			return false
		}
		for i := range entries {
			entry := &entries[i]
			exists := !cursors.HasExpired(entry.Expires, e.Now) && logview.Matches(e.sub.Filter.Headers, loc.Ref, entry)
			if exists && !yield(examined{position{c, r, run.Lo + queue.Offset(i)}, entry.Key, loc.Ref.VisibleAt()}) {
				return false
			}
		}
	}
	return true
}

// keyScan applies the subscription's rules by key to its unfinished messages, in the order of their commits.
type keyScan struct {
	BlockedKeys
	now queue.Millis
	// isFailing selects the messages that the scan treats as failing.
	isFailing func(*unfinishedRange) bool
	// window is how many messages of a key block the later ones, and ahead counts those seen so far.
	window int
	ahead  map[logview.KeyHash]int
	// inTurn is the result of handlesKeysInTurn.
	inTurn bool
	// failing has each key's first failing message within the window.
	failing map[logview.KeyHash]*position
	// holders are the failing messages that others wait for.
	holders map[*position]bool
	first   *position
	// otherBlockedSince is like ClaimableSince, for the messages that wait behind one that isFailing does not select.
	otherBlockedSince queue.Millis
}

// blockedKeys finds the messages that wait behind failing ones.
func (e *Examination) blockedKeys(ctx context.Context, isFailing func(*unfinishedRange) bool) *BlockedKeys {
	return new(e.scanKeys(ctx, isFailing).BlockedKeys)
}

// ClaimableSinceUnlessPostponed is Progress.ClaimableSince without the messages that wait behind a postponed one of their key,
// because a handler has chosen that delay. If there may be such messages, it reads about keyScanRefs indexes.
func (e *Examination) ClaimableSinceUnlessPostponed(ctx context.Context) queue.Millis {
	if e.Progress.Postponed == 0 || e.Status.Ready == 0 || !e.sub.TracksKeys() {
		return e.Progress.ClaimableSince
	}
	sc := e.scanKeys(ctx, (*unfinishedRange).postponed)
	if sc.Holder == nil {
		return e.Progress.ClaimableSince
	}
	return queue.Earlier(sc.ClaimableSince, sc.otherBlockedSince)
}

func (e *Examination) scanKeys(ctx context.Context, isFailing func(*unfinishedRange) bool) *keyScan {
	sc := &keyScan{
		now: e.Now, isFailing: isFailing, window: cursors.KeyWindow(e.sub), inTurn: handlesKeysInTurn(e.sub),
		ahead: make(map[logview.KeyHash]int), failing: make(map[logview.KeyHash]*position), holders: make(map[*position]bool),
	}
	segments := e.segmentsByEpoch()
	// undrained has the segments with unfinished messages, each with a failing message in it or in an ancestor, if any.
	undrained := make(map[queue.SegmentID]*position)
	for _, c := range segments {
		if holder, waits := waitsForAncestor(c, undrained); waits && !e.opensByKey {
			undrained[c.seg.ID] = holder
			if holder != nil {
				sc.block(holder, c.status.Ready)
				sc.HoldsSuccessors = true
			}
			continue
		}
		undrained[c.seg.ID] = nil
		refs := &readLimit{limit: int64(max(minKeyScanRefs, keyScanRefs/len(segments)))}
		for i := range c.ranges {
			complete := e.eachMessage(ctx, c, &c.ranges[i], refs, func(m examined) bool {
				undrained[c.seg.ID] = cmp.Or(undrained[c.seg.ID], sc.visit(m))
				return true
			})
			sc.Partial = sc.Partial || !complete
		}
	}
	sc.Holders = uint64(len(sc.holders))
	if sc.first != nil {
		sc.Holder, sc.HolderFailures = sc.first.describe(ctx), sc.first.in.failures()
	}
	return sc
}

// waitsForAncestor reports whether one of a segment's ancestors is undrained, and returns a failing message in one.
func waitsForAncestor(c *segmentCount, undrained map[queue.SegmentID]*position) (holder *position, waits bool) {
	ancestors := slices.Clone(c.seg.Predecessors)
	for i := 0; i < len(ancestors); i++ {
		if failing, ok := undrained[ancestors[i]]; ok {
			holder, waits = cmp.Or(holder, failing), true
		} else if seg := c.view.Map.Segment(ancestors[i]); seg != nil {
			for _, id := range seg.Predecessors {
				if !slices.Contains(ancestors, id) {
					ancestors = append(ancestors, id)
				}
			}
		}
	}
	return holder, waits
}

// visit handles the next message. It returns its position if the message is failing and not blocked itself.
func (sc *keyScan) visit(m examined) *position {
	if m.key != logview.NoKey && sc.ahead[m.key] >= sc.window {
		switch holder := sc.failing[m.key]; {
		case m.in.state == stateInFlight:
			if sc.inTurn && holder != nil && holder.in.state == stateInFlight {
				sc.block(holder, 1)
			}
		case holder != nil:
			sc.block(holder, 1)
		case m.in.entry.until <= sc.now:
			sc.otherBlockedSince = queue.Earlier(sc.otherBlockedSince, max(m.visible, m.in.entry.until))
		}
		return nil
	}
	sc.ahead[m.key]++
	if due := m.in.entry.until; m.in.state != stateInFlight && due <= sc.now {
		sc.ClaimableSince = queue.Earlier(sc.ClaimableSince, max(m.visible, due))
	}
	if !sc.isFailing(m.in) {
		return nil
	}
	failing := new(m.position)
	sc.failing[m.key] = cmp.Or(sc.failing[m.key], failing)
	return failing
}

// block counts messages that wait for holder.
func (sc *keyScan) block(holder *position, messages uint64) {
	sc.holders[holder], sc.first = true, cmp.Or(sc.first, holder)
	sc.Blocked += messages
}
