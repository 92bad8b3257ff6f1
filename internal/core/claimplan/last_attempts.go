package claimplan

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
)

// A last attempt that waits in a worker would become a dead letter without having run if that worker died. So if a request states its
// free slots, a response with a last attempt has only messages that can start at once.
//
// Excusing all messages that are claimed ahead would not do: every start would need a request, or a crash would never count.

// scanForFreeSlots is scanWithReserve under the rule for last attempts. The result is nil if the plan must take nothing.
//
// A response ends at a last attempt for which it has no slot. If it went on with other messages, a worker that always claims ahead
// would never get that one.
func (p *plan) scanForFreeSlots(ctx context.Context) (*cursors.Scanner, error) {
	if p.in.FreeSlots == nil || !p.sub.DeadLetters() {
		return p.scanWithReserve(ctx)
	}
	slots, hasLastAttempt := p.in.Pass.SlotsLeft()
	onlyLastAttempts := p.sub.Exhausted(1)
	if !hasLastAttempt && (!onlyLastAttempts || slots <= 0) {
		sc, err := p.scanWithReserve(ctx)
		if err != nil || !slices.ContainsFunc(sc.Selections, p.isLastAttempt) {
			return sc, err
		}
		p.notes.MetLastAttempt = true
	}
	if slots <= 0 {
		return nil, nil
	}
	surplus := max(0, p.MessagesLeft-slots)
	p.MessagesLeft -= surplus
	p.startsAtOnce = true
	sc, err := p.scanWithReserve(ctx)
	if err == nil {
		sc.MessagesLeft += surplus // the budget belongs to the group too
	}
	return sc, err
}

func (p *plan) isLastAttempt(sel *cursors.Selection) bool {
	return sel.Count > 0 && p.sub.Exhausted(sel.Attempts()+1)
}
