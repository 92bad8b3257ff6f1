package admission

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
)

// A scan has stalled once it has skipped the messages of minStalledKeys keys, and those are minStalledSkips and skipsPerSelected for each
// message that it has selected. With fewer keys or messages, skipping them again costs less than a sort.
const (
	minStalledKeys   = 16
	minStalledSkips  = 64
	skipsPerSelected = 4
)

// stall counts what a scan has held back and selected.
type stall struct {
	keys              map[logview.KeyHash]bool
	skipped, selected int
	// skippedNew counts the skipped messages that no earlier scan has reached.
	skippedNew int
}

// noteBlocked counts a message that its key has held back. It ends a scan that has stalled, and one that would mostly skip messages in order to
// claim others ahead. Those would only wait in the consumer, and leave holes in the record.
func (r *KeyRule) noteBlocked(m cursors.Message) {
	key, s := m.Keys[0], &r.stall
	if m.Selection != nil && m.Selection.Due == nil {
		s.skippedNew++
	}
	if free := r.state.FreeSlots; free != nil && s.selected >= max(*free, 1) && s.skippedNew >= minStalledSkips+s.selected/2 {
		r.sc.Filled = true
		return
	}
	if _, active := r.active.runs[key]; active || !r.state.MayStall {
		return
	}
	chain := cursors.ChainOf(key, 0)
	if s.keys == nil {
		s.keys = make(map[logview.KeyHash]bool)
	}
	s.keys[key] = true
	s.skipped++
	staysBlocked := r.state.Stuck != nil && s.selected == 0 && (r.state.Stuck[chain] || slices.Contains(r.chained, chain))
	r.sc.Stalled = staysBlocked || len(s.keys) >= minStalledKeys && s.skipped >= minStalledSkips+skipsPerSelected*s.selected
}
