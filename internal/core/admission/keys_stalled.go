package admission

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
)

// A scan has stalled once it has skipped the messages of minStalledKeys keys, and those are minStalledSkips and skipsPerSelected for each
// message that it has selected. With fewer keys or messages, skipping them again costs less than their chains.
const (
	minStalledKeys   = 16
	minStalledSkips  = 32
	skipsPerSelected = 4
)

// stall counts what a scan has held back and selected.
type stall struct {
	keys              map[logview.KeyHash]bool
	skipped, selected int
}

// noteBlocked counts a message that its key has held back, and ends a scan that has stalled.
func (r *KeyRule) noteBlocked(ctx context.Context, key logview.KeyHash) (err error) {
	s := &r.stall
	if r.state.Stalls == nil {
		return nil
	}
	if s.keys == nil {
		s.keys = make(map[logview.KeyHash]bool)
	}
	s.keys[key] = true
	s.skipped++
	atChain := r.state.StallsAtChain && s.selected == 0 && slices.Contains(r.chained, cursors.ChainOf(key, 0))
	if atChain || len(s.keys) >= minStalledKeys && s.skipped >= minStalledSkips+skipsPerSelected*s.selected {
		r.sc.Stalled, err = r.state.Stalls(ctx, r.chained)
		r.state.Stalls = nil
	}
	return err
}

// holdAll is a rule that admits nothing.
type holdAll struct{ admitAll }

// HoldAll makes a scan skip every message that it does not discard.
func HoldAll(sc *cursors.Scanner) { sc.AddRule(holdAll{}, cursors.Sequential) }

func (holdAll) Admit(context.Context, cursors.Message) (bool, error) { return false, nil }
