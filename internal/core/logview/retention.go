package logview

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file finds aged messages: those that are older than the retention age, but that the compactor has not dropped yet.

// agedOut reports whether the retention age has ended a ref's messages while the reader could otherwise still receive
// them.
func (v *View) agedOut(ref *record.Ref) bool {
	expiredFirst := ref.MaxExpires != 0 && ref.MaxExpires <= v.Retention.ExpiresAt(ref)
	return v.Retention.Expired(ref, v.Now) && !expiredFirst && !v.forOtherReader(ref)
}

// ExpiredForReader reports whether all messages of a ref have passed their time to live, and were meant for the reader.
func (v *View) ExpiredForReader(ref *record.Ref) bool {
	replacedByKey := ref.Dropped() && v.Map.Topic.Config.Compaction != ""
	return ref.Expired(v.Now) && !v.forOtherReader(ref) && !replacedByKey && !ref.Freed()
}

// NoteAged records that a scan discards r, if the reason is the retention age. That includes a payload which expired
// under an earlier retention age.
func (v *View) NoteAged(ref *record.Ref, r record.OffsetRange) {
	payloadLost := v.s.Payloads.Gone(ref, v.Now) && !ref.Expired(v.Now) && !v.forOtherReader(ref)
	if !ref.Dropped() && (v.agedOut(ref) || payloadLost) {
		v.Aged = append(v.Aged, r)
	}
}

// AgedIn returns the part of ranges that scans have discarded because of the retention age.
func (v *View) AgedIn(ranges []record.OffsetRange) []record.OffsetRange {
	if len(v.Aged) == 0 {
		return nil
	}
	v.Aged = rangeset.Union(v.Aged)
	return rangeset.Intersect(v.Aged, rangeset.Union(slices.Clone(ranges)))
}

// MayHaveAged reports whether a claim may have counted aged messages of a segment, whose head must be loaded. If not,
// Status saves a read.
func (v *View) MayHaveAged() bool {
	t := v.Map.Topic
	if t.Modified != t.Created || t.AgeRaised != 0 {
		return true // the topic may have had a different retention age
	}
	age := t.Config.Retention.Age
	if age == 0 {
		return false
	}
	// Even a young topic has aged messages if they were stored while the clock was behind. Only those in the head can be
	// checked without a read.
	return t.Depth > 0 || t.Created.Add(age) <= v.Now || v.Head.TailFirst > 0 ||
		slices.ContainsFunc(v.Head.Tail, func(ref record.Ref) bool { return t.Config.Retention.Expired(&ref, v.Now) })
}

// SkipAged moves v.Start past the aged messages, for counting. The head must be loaded.
func (v *View) SkipAged(ctx context.Context) error {
	if v.Retention.Age == 0 || v.Start >= v.Head.Next {
		return nil
	}
	loc, ok, err := v.ReadableRefAt(ctx, v.Start)
	if err != nil || !ok || !v.Retention.Expired(loc.Ref, v.Now) {
		return err
	}
	for loc, err := range v.s.Log.Since(ctx, v.Head, v.Now.Add(-v.Retention.Age)) {
		if err != nil {
			return err
		}
		if !v.Retention.Expired(loc.Ref, v.Now) {
			v.Start = max(v.Start, min(loc.Offset, v.Head.Next))
			return nil
		}
	}
	v.Start = v.Head.Next
	return nil
}

// CountDropped counts the messages that a log reader at offset from has missed because of truncation, a purge or
// retention. discarded are the ranges that its read skipped. Messages that expired, or were replaced by key, do not
// count.
func (v *View) CountDropped(ctx context.Context, from queue.Offset, discarded []record.OffsetRange) (uint64, error) {
	below, err := v.Map.DroppedBelow(ctx, v.Head, from, v.s.Catalog.Retained)
	if err != nil {
		return 0, err
	}
	dropped := max(below, from) - from
	if v.Retention.Age == 0 {
		return uint64(dropped), nil
	}
	// Add the aged messages that the compactor has not reached yet.
	for _, r := range discarded {
		for off := max(r.Lo, v.Start); off < r.Hi; {
			loc, ok, err := v.ReadableRefAt(ctx, off)
			if err != nil {
				return 0, err
			}
			if !ok {
				break
			}
			end := min(r.Hi, loc.End())
			if v.agedOut(loc.Ref) {
				dropped += end - off
			}
			off = end
		}
	}
	return uint64(dropped), nil
}

// maxAgedPages limits the pages that CountAged reads.
const maxAgedPages = 16

// CountAged counts the messages in ranges that match filter and that SkipAged has passed. from is v.Start before that call.
// ranges must be ascending and disjoint. Beyond maxAgedPages, messages are assumed to be like the last one examined.
func (v *View) CountAged(ctx context.Context, from queue.Offset, ranges []record.OffsetRange, filter queue.HeaderFilter) (uint64, error) {
	aged, err := v.agedRanges(ctx, from, ranges)
	if err != nil {
		return 0, err
	}
	return CountMatching(ctx, v.s.Log, v.Head, filter, aged)
}

// agedRanges returns the messages that CountAged counts without a filter.
func (v *View) agedRanges(ctx context.Context, from queue.Offset, ranges []record.OffsetRange) (messages []record.OffsetRange, _ error) {
	whole := *v
	whole.Start = from
	pages, aged := 0, false
	for _, r := range ranges {
		for off := max(r.Lo, from); off < min(r.Hi, v.Start); {
			end := min(r.Hi, v.Start)
			if _, loaded := whole.LoadedRefAt(off); !loaded {
				pages++
			}
			if pages <= maxAgedPages {
				loc, ok, err := whole.ReadableRefAt(ctx, off)
				if err != nil || !ok {
					return messages, err
				}
				end = min(end, loc.End())
				aged = !loc.Ref.Dropped() && v.agedOut(loc.Ref)
			}
			if aged {
				messages = rangeset.Append(messages, record.OffsetRange{Lo: off, Hi: end})
			}
			off = end
		}
	}
	return messages, nil
}

// LastAgedAt returns when the last message that SkipAged has passed reached the retention age, or 0 if there is none. from
// is as for CountAged.
func (v *View) LastAgedAt(ctx context.Context, from queue.Offset) (queue.Millis, error) {
	if from >= v.Start {
		return 0, nil
	}
	whole := *v
	whole.Start = from
	loc, ok, err := whole.ReadableRefAt(ctx, v.Start-1)
	if err != nil || !ok {
		return v.Now, err
	}
	return v.Retention.ExpiresAt(loc.Ref), nil
}
