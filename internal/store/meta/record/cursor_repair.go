package record

import (
	"encoding/json"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// CursorAhead describes a cursor that is beyond the end of its segment, and so skips the offsets from End to Next.
type CursorAhead struct {
	Segment queue.SegmentID `json:"segment"`
	End     queue.Offset    `json:"end"`
	Next    queue.Offset    `json:"next"`
}

// CursorRewind describes how a repair has moved one cursor back.
type CursorRewind struct {
	CursorAhead
	// From is the first offset that the cursor may have skipped. All messages from there on are delivered again.
	From queue.Offset `json:"from"`
	// Since is the time from which From was derived, or 0 if the cursor went back to the subscription's start.
	Since queue.Millis `json:"since,omitempty"`
}

// CursorRepair is the report of a repair. It has the details of one cursor only, so that its size is bounded.
type CursorRepair struct {
	CursorRewind
	At queue.Millis `json:"at"`
	// Segments counts all repaired cursors, and Messages the messages that they may have skipped.
	Segments int    `json:"segments"`
	Messages uint64 `json:"messages"`
}

// LastCursorRepair returns the report of the subscription's last repair. ok is false if it is missing or malformed.
func (s *Subscription) LastCursorRepair() (r CursorRepair, ok bool) {
	encoded := s.Advisory.Get(CursorRepairTag)
	if encoded == "" {
		return r, false
	}
	err := json.Unmarshal([]byte(encoded), &r)
	return r, err == nil
}

// StoreIn returns a with this report. It returns a unchanged if the section is full, which must not prevent a repair.
func (r CursorRepair) StoreIn(a Advisory) Advisory {
	encoded, _ := json.Marshal(r) // strings and numbers always encode
	a, _ = a.With(CursorRepairTag, string(encoded))
	return a
}

// Rewound returns a copy of a root record that has no leaves, and has never claimed the offsets from next on. The
// remaining claims get new IDs, because their receipts may have been issued for lost messages with the same offsets.
func (c *Cursor) Rewound(next queue.Offset, ids *queue.IDs) *Cursor {
	kept := OffsetRange{min(c.Committed, next), next}
	n := &Cursor{
		Subscription: c.Subscription, Segment: c.Segment, Committed: kept.Lo, Next: next,
		Claims: make(map[queue.ClaimID]Claim), LastClaim: c.LastClaim, Advisory: c.Advisory,
	}
	unfinished := n.copyFrom(c, []OffsetRange{kept})
	n.finish(gaps(kept, unfinished))
	for _, claim := range sortedClaims(n.Claims) {
		delete(n.Claims, claim.ID)
		claim.ID = ConsumerOf(claim.ID).Mark(ids.Claim())
		n.Claims[claim.ID] = claim
	}
	return n
}

// RepairResult is the result of checking and repairing a subscription's cursors.
type RepairResult struct {
	// Moved is set if the subscription has a new ID, whether from this call or a concurrent one.
	Moved bool
	// Rewinds has an entry for each cursor that this call has repaired.
	Rewinds []CursorRewind
}
