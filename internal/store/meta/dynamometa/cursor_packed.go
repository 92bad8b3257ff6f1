package dynamometa

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file packs the skipped messages of a cursor's first record, and the done ranges between them, into one attribute.
//
// Thousands of messages can wait there for their keys. As entries of the maps, each run and the range before it take about 25 bytes,
// which every update pays for. Packed, they take two. The maps still apply beside the attribute, so acks need not know of it.

// maxUnpackedRuns is how many skipped runs stay in the map of retries, where an update can remove one without a read.
const maxUnpackedRuns = 16

// The attribute divides the offsets from 0 on into runs. Each is a varint with its length, and its kind in the lowest two bits.
const (
	runElsewhere = iota
	runDone
	runSkipped
	runKindBits = 2
)

// isSkipped reports whether a retry has nothing but its offsets.
func isSkipped(r record.Retry) bool { return r == record.Retry{OffsetRange: r.OffsetRange} }

func skippedRuns(retries []record.Retry) (runs []span) {
	for _, r := range retries {
		if isSkipped(r) {
			runs = append(runs, r.OffsetRange)
		}
	}
	return runs
}

func isWorthPacking(c *record.Cursor) bool {
	return c.Leaf == "" && len(skippedRuns(c.Retries)) > maxUnpackedRuns
}

// packRuns encodes the done offsets of c, and some of its skipped runs.
func packRuns(c *record.Cursor, skipped []span) []byte {
	type run struct {
		span
		kind uint64
	}
	runs := make([]run, 0, len(c.Done)+len(skipped))
	for _, r := range c.Done {
		runs = append(runs, run{r, runDone})
	}
	for _, r := range skipped {
		runs = append(runs, run{r, runSkipped})
	}
	slices.SortFunc(runs, func(a, b run) int { return cmp.Compare(a.Lo, b.Lo) })
	b, end := binary.AppendUvarint(nil, uint64(c.Committed)<<runKindBits|runDone), c.Committed
	for _, r := range runs {
		if r.Lo > end {
			b = binary.AppendUvarint(b, uint64(r.Lo-end)<<runKindBits+runElsewhere)
		}
		b, end = binary.AppendUvarint(b, uint64(r.Hi-r.Lo)<<runKindBits|r.kind), r.Hi
	}
	return b
}

// packed decodes the attribute, if the item has it.
func (f *fields) packed() (done, skipped []span) {
	if f.m[curPacked] == nil {
		return nil, nil
	}
	r, at := varints{b: f.bytes(curPacked)}, queue.Offset(0)
	for len(r.b) > 0 && !r.bad {
		n := readVarint(&r, binary.Uvarint)
		run := span{Lo: at, Hi: at + queue.Offset(n>>runKindBits)}
		switch kind := n & (1<<runKindBits - 1); {
		case kind > runSkipped, run.Hi > queue.MaxOffset:
			r.bad = true
		case kind == runDone:
			done = append(done, run)
		case kind == runSkipped:
			skipped = append(skipped, run)
		}
		at = run.Hi
	}
	if r.bad {
		f.fail(curPacked)
	}
	return done, skipped
}

// repacks reports whether an update has to replace all ranges of the item raw. next is the cursor afterwards.
func repacks(u record.ClaimUpdate, raw attrs, next *record.Cursor) bool {
	changesSkipped := slices.ContainsFunc(u.DropRetries, isSkipped) || slices.ContainsFunc(u.AddRetries, isSkipped)
	return changesSkipped && (raw[curPacked] != nil || isWorthPacking(next))
}

// replaceRanges replaces the done ranges and retries of the item raw by those of next, on condition that none has changed since the read.
func (e *expr) replaceRanges(raw attrs, next *record.Cursor) {
	encoded := attrs{}
	encodeRanges(encoded, next)
	for _, name := range []string{curCommitted, curDone, curRetries, curPacked} {
		if path := e.path(name); raw[name] == nil {
			e.where("attribute_not_exists(", path, ")")
		} else {
			e.where(path, " = ", e.val(raw[name]))
		}
		if encoded[name] == nil {
			e.drop(e.path(name))
		} else {
			e.setTo(e.path(name), encoded[name])
		}
	}
}
