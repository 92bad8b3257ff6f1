package dynamometa

import (
	"encoding/hex"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// staleEntries counts what a stored cursor holds more than it needs to: done entries that could be joined or lie below
// the committed offset, and claims of which nothing is left.
func staleEntries(cur stored) int {
	c, ok := cur.item.Record.(*record.Cursor)
	if !ok {
		return 0
	}
	return len(objectOf(cur.raw, curDone)) - len(c.Done) + len(objectOf(cur.raw, curClaims)) - len(c.Claims)
}

// maxCompact bounds the entries that one compaction changes.
const maxCompact = 60

// compactPlan is the update that removes a cursor's stale entries without changing its meaning: the committed offset
// moves up, done entries are joined, ended claims go. It is conditional on everything that it touches, so of two
// compactions one fails, and no other update does. nil if there is nothing to do.
func compactPlan(cur stored) *expr {
	c := cur.item.Record.(*record.Cursor)
	e := &expr{}
	f := fields{m: cur.raw}
	committed := f.offset(curCommitted)
	e.where(e.path(curCommitted), " = ", e.val(number(committed)))
	if c.Committed != committed {
		e.setTo(e.path(curCommitted), number(c.Committed))
	}
	room := maxCompact
	change := func(in, name string, was, is types.AttributeValue) {
		if room > 0 {
			room--
			e.edit(edit{name, was, is}, in)
		}
	}
	for id, v := range objectOf(cur.raw, curClaims) {
		if _, live := c.Claims[claimIDOf(id)]; !live {
			change(curClaims, id, v, nil)
		}
	}
	// Joined entries are written before those that they replace are removed: if there is no room for all, nothing is lost.
	done := objectOf(cur.raw, curDone)
	joined := make(map[string]bool, len(c.Done))
	for _, r := range c.Done {
		lo := offsetKey(r.Lo)
		joined[lo] = true
		if v := done[lo]; offsetOf(v) != r.Hi {
			change(curDone, lo, v, number(r.Hi))
		}
	}
	for lo, v := range done {
		if !joined[lo] {
			change(curDone, lo, v, nil)
		}
	}
	if len(e.set)+len(e.remove) == 0 {
		return nil
	}
	return e
}

func offsetOf(v types.AttributeValue) queue.Offset {
	f := fields{m: attrs{"": v}}
	return f.offset("")
}

func claimIDOf(name string) (id queue.ClaimID) {
	if b, err := hex.DecodeString(name); err == nil {
		copy(id[:], b)
	}
	return id
}
