package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Where kinds of messages compete for a response, a claim must choose so that none of them starves. The choice cannot follow
// from the cursor, because a message that is released uncounted leaves the cursor as it was. It is normally random, which
// is fair without any state, even if each request has a process of its own. With Deps.Repeatable the options take turns.

// repeatableCursorBytes keeps a cursor in one record for longer. When a record is split, and which leaf is due first, depend on
// the timing of the requests.
const repeatableCursorBytes = 64 << 10

// choice names a decision between competing messages.
type choice uint8

const (
	choiceSegment choice = iota
	choiceAckedSegment
	choiceRetryOrNew
	choiceLeafOrFirstRecord
	choiceFailingGroup
	choiceLargeMessage
)

// turnKey identifies a sequence of turns. Each choice has its own, or one option could always coincide with another's.
type turnKey struct {
	cursor cursorID
	choice choice
}

// choose returns one of n options, counting from 0. seg is empty if the choice concerns the whole topic.
func (c *claimPass) choose(what choice, seg queue.SegmentID, n int) int {
	if !c.s.Repeatable || n <= 1 {
		return c.s.random(n)
	}
	key := turnKey{cursorID{c.sub.ID, seg}, what}
	turn, ok := c.turns[key]
	if !ok {
		turn, _ = c.s.cache.turns.Get(key)
		if c.turns == nil {
			c.turns = make(map[turnKey]int)
		}
		c.turns[key] = turn
	}
	return turn % n
}

// share returns half of a response's messages, as the share of the kind that is scanned second. If the other kind competes
// for an odd number, such as one, the choice decides which gets the last message.
func (c *claimPass) share(what choice, seg queue.SegmentID, messages int, contested bool) int {
	if c.s.Repeatable && (!contested || messages%2 == 0) {
		return messages / 2 // this uses up no turn
	}
	return (messages + c.choose(what, seg, 2)) / 2
}

// yieldsToLargeMessage reports whether to scan again without the redeliveries that kept a large message out of the response. If they
// have failed more often than it has, they yield half of the time. Otherwise one that always fails would block it, and all messages behind it.
func (p *plan) yieldsToLargeMessage(sc *cursors.Scanner) bool {
	failedMore := func(sel *cursors.Selection) bool { return sel.Count > 0 && sel.Attempts() > sc.TooLarge.Attempts() }
	return sc.TooLarge != nil && !p.NonEmpty && slices.ContainsFunc(sc.Selections, failedMore) && p.pass.choose(choiceLargeMessage, p.seg.ID, 2) == 1
}

// leavesYieldToLargeMessage reports whether to claim from the first record before the leaves, because the new message at next is large.
// It looks ahead, because claims from leaves are written before that record is scanned. For a claim of one message, share already alternates.
func (c *claimPass) leavesYieldToLargeMessage(ctx context.Context, v *logview.View, next queue.Offset) bool {
	if !c.LimitsBytes || c.NonEmpty || c.MessagesLeft == 1 || next < v.Start {
		return false
	}
	loc, ok, _ := v.RefAt(ctx, next) // the scan reports an error
	isLarge := ok && loc.Ref.Bytes > c.BytesLeft/2
	if isLarge && loc.Ref.Count > 1 {
		entries, err := v.IndexEntries(ctx, loc, record.OffsetRange{Lo: next, Hi: next + 1})
		isLarge = err == nil && len(entries) > 0 && entries[0].Bytes > c.BytesLeft/2
	}
	return isLarge && c.choose(choiceLargeMessage, v.ID, 2) == 1
}

// advanceTurns ends the turns that the pass has used. Only a delivery does that, because the number of empty polls and of
// repeated plans depends on timing.
func (c *claimPass) advanceTurns() {
	for key, turn := range c.turns {
		c.s.cache.turns.Add(key, turn+1)
	}
}
