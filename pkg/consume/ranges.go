package consume

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/pkg/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// union sorts ranges and joins those that overlap or touch.
func union(ranges []meta.OffsetRange) []meta.OffsetRange {
	slices.SortFunc(ranges, func(a, b meta.OffsetRange) int { return cmp.Compare(a.Lo, b.Lo) })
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
func appendRange(ranges []meta.OffsetRange, r meta.OffsetRange) []meta.OffsetRange {
	if n := len(ranges); n > 0 && ranges[n-1].Hi == r.Lo {
		ranges[n-1].Hi = r.Hi
		return ranges
	}
	return append(ranges, r)
}

// without is a less b. Both are ascending and disjoint.
func without(a, b []meta.OffsetRange) []meta.OffsetRange {
	var out []meta.OffsetRange
	for _, r := range a {
		for len(b) > 0 && b[0].Hi <= r.Lo {
			b = b[1:]
		}
		for _, x := range b {
			if x.Lo >= r.Hi {
				break
			}
			if r.Lo < x.Lo {
				out = append(out, meta.OffsetRange{Lo: r.Lo, Hi: x.Lo})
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
func within(a, b []meta.OffsetRange) []meta.OffsetRange { return without(a, without(a, b)) }

// overlap counts the messages that are both in parts and in ranges. Both are ascending and disjoint.
func overlap(parts []meta.Part, ranges []meta.OffsetRange) (n int) {
	for len(parts) > 0 && len(ranges) > 0 {
		p, r := parts[0], ranges[0]
		if both := (meta.OffsetRange{Lo: max(p.Lo, r.Lo), Hi: min(p.Hi, r.Hi)}); both.Lo < both.Hi {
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
func heldBy(cur *meta.Cursor, id queue.ClaimID) []meta.OffsetRange {
	if cur == nil {
		return nil
	}
	var out []meta.OffsetRange
	for _, p := range cur.Claims[id].Parts {
		out = appendRange(out, p.OffsetRange)
	}
	return out
}

// doneIn are the offsets that are done in a cursor, which may be nil.
func doneIn(cur *meta.Cursor) []meta.OffsetRange {
	if cur == nil {
		return nil
	}
	return append([]meta.OffsetRange{{Lo: 0, Hi: cur.Committed}}, cur.Done...)
}
