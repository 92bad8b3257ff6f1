package dynamometa

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestPartialCompactionKeepsMeaning checks that a compaction which cannot remove all stale entries at once writes the
// joined entry before it removes those that it replaces.
func TestPartialCompactionKeepsMeaning(t *testing.T) {
	const acks = 2 * maxCompact
	key := record.CursorKey("0000000000000000", "1111111111111111")
	for range 100 { // map iteration order is random
		raw := keyAttrs(key)
		raw[attrVersion] = versionAttr(0)
		encodeCursor(raw, &record.Cursor{Subscription: "0000000000000000", Segment: "1111111111111111", Next: acks + 2})
		done := objectOf(raw, curDone)
		for off := queue.Offset(1); off <= acks; off++ { // 0 is not done, so the committed offset stays
			done[offsetKey(off)] = number(off + 1)
		}
		before, err := decodeItem(key, raw)
		if err != nil {
			t.Fatal(err)
		}
		// The only SET is the joined entry.
		if e := compactPlan(before); len(e.remove) == 0 || len(e.set) != 1 {
			t.Fatalf("the plan removes %d entries and sets %v, want some removals and one set", len(e.remove), e.set)
		}
	}
}
