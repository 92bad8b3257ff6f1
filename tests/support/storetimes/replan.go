package storetimes

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The driver plans a write without reading its record where it can, and otherwise needs a further request (see the costs in
// package dynamometa). A Table simulates those requests if it has TableOptions.ItemSize.

// maxBlindEdits is how many entries of one of a cursor's maps the driver changes without a read.
const maxBlindEdits = 40

// storedClaim says how the item of a cursor differs from the driver's guess about a claim.
type storedClaim struct{ severalParts, changed bool }

// replan simulates the read or the failed write that precedes the write of op, if there is one.
func (t *Table) replan(ctx context.Context, op meta.Op) error {
	switch {
	case t.ItemSize == nil:
	case needsRecord(op):
		t.readForDriver(ctx, op.Target())
	case t.guessFails(op):
		if err := t.sendWrite(ctx, op.Target()); err != nil {
			return err
		}
		t.chargeWrite(op.Target(), 0, 1)
	}
	return nil
}

func needsRecord(op meta.Op) bool {
	switch op := op.(type) {
	case record.AckUpdate:
		return op.All || len(op.Release) > 0 || len(record.JoinRanges(op.Done)) > maxBlindEdits
	case record.ClaimUpdate:
		edits := max(len(op.Add)+len(op.Drop), len(op.AddRetries)+len(op.DropRetries), len(record.JoinRanges(op.Done)))
		return op.Create == nil && (edits > maxBlindEdits || op.SettlesSeveralClaims() ||
			slices.ContainsFunc(op.Drop, func(c record.Claim) bool { return len(c.Parts) > 1 }))
	}
	return false
}

func (t *Table) guessFails(op meta.Op) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch op := op.(type) {
	case record.Append:
		return secondOf(op.At) < t.lastAppend[op.Segment]
	case record.AckUpdate:
		return t.claims[op.Claim].severalParts
	case record.ClaimUpdate:
		return slices.ContainsFunc(op.Drop, func(c record.Claim) bool { return t.claims[c.ID] != storedClaim{} })
	}
	return false
}

// noteWritten records what a successful op means for later guesses.
func (t *Table) noteWritten(op meta.Op) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch op := op.(type) {
	case record.Append:
		t.lastAppend[op.Segment] = max(t.lastAppend[op.Segment], secondOf(op.At))
	case record.AckUpdate:
		t.claims[op.Claim] = storedClaim{severalParts: t.claims[op.Claim].severalParts, changed: true}
	case record.ClaimUpdate:
		for _, c := range op.Add {
			_, replaced := t.claims[c.ID]
			t.claims[c.ID] = storedClaim{severalParts: len(c.Parts) > 1, changed: replaced}
		}
	}
}

// secondOf rounds up, as the driver does with a head's LastAppend.
func secondOf(at queue.Millis) int64 { return (int64(at) + 999) / 1000 }
