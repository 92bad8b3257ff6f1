package consume

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// union sorts ranges and joins those that overlap or touch.
func union(ranges []record.OffsetRange) []record.OffsetRange {
	slices.SortFunc(ranges, func(a, b record.OffsetRange) int { return cmp.Compare(a.Lo, b.Lo) })
	out := ranges[:0]
	for _, r := range ranges {
		if n := len(out); n > 0 && r.Lo <= out[n-1].Hi {
			out[n-1].Hi = max(out[n-1].Hi, r.Hi)
			continue
		}
		out = append(out, r)
	}
	return out
}

// appendRange adds r to ascending ranges, joined to its neighbour.
func appendRange(ranges []record.OffsetRange, r record.OffsetRange) []record.OffsetRange {
	if n := len(ranges); n > 0 && ranges[n-1].Hi == r.Lo {
		ranges[n-1].Hi = r.Hi
		return ranges
	}
	return append(ranges, r)
}

// without is a less b. Both are ascending and disjoint.
func without(a, b []record.OffsetRange) []record.OffsetRange {
	var out []record.OffsetRange
	for _, r := range a {
		for len(b) > 0 && b[0].Hi <= r.Lo {
			b = b[1:]
		}
		for _, x := range b {
			if x.Lo >= r.Hi {
				break
			}
			if r.Lo < x.Lo {
				out = append(out, record.OffsetRange{Lo: r.Lo, Hi: x.Lo})
			}
			r.Lo = min(r.Hi, x.Hi)
		}
		if r.Lo < r.Hi {
			out = append(out, r)
		}
	}
	return out
}

// within is what a and b have in common. Both are ascending and disjoint.
func within(a, b []record.OffsetRange) []record.OffsetRange { return without(a, without(a, b)) }

// overlap counts the messages that are both in parts and in ranges. Both are ascending and disjoint.
func overlap(parts []record.Part, ranges []record.OffsetRange) (n int) {
	for len(parts) > 0 && len(ranges) > 0 {
		p, r := parts[0], ranges[0]
		if both := (record.OffsetRange{Lo: max(p.Lo, r.Lo), Hi: min(p.Hi, r.Hi)}); both.Lo < both.Hi {
			n += both.Len()
		}
		if p.Hi < r.Hi {
			parts = parts[1:]
		} else {
			ranges = ranges[1:]
		}
	}
	return n
}

// heldBy are the offsets that a claim holds in a cursor, which may be nil.
func heldBy(cur *record.Cursor, id queue.ClaimID) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	var out []record.OffsetRange
	for _, p := range cur.Claims[id].Parts {
		out = appendRange(out, p.OffsetRange)
	}
	return out
}

// doneIn are the offsets that are done in a cursor, which may be nil.
func doneIn(cur *record.Cursor) []record.OffsetRange {
	if cur == nil {
		return nil
	}
	return append([]record.OffsetRange{{Lo: 0, Hi: cur.Committed}}, cur.Done...)
}
