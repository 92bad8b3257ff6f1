package fsck

import (
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// damagedPage is a page that cannot be decoded.
type damagedPage struct {
	*meta.Damaged
	first queue.Offset
	// previousRolled is the Rolled of the last intact page before it, or 0.
	previousRolled queue.Millis
}

// gaps returns the ranges below the tail that no intact page covers, including those below the segment's start.
func (s *segmentInfo) gaps() []record.OffsetRange {
	return append(slices.Clip(s.holes), record.OffsetRange{Lo: s.pagedEnd, Hi: s.tailFirst})
}

// checkMissingPages reports the messages that have no page, not even a damaged one.
func (sc *scan) checkMissingPages(id queue.SegmentID, s *segmentInfo) {
	for _, gap := range s.gaps() {
		for _, p := range s.damagedPages {
			if p.first >= gap.Lo {
				gap.Hi = min(gap.Hi, p.first)
			}
		}
		gap.Lo, gap.Hi = max(gap.Lo, s.start), min(gap.Hi, s.tailFirst)
		if gap.Lo >= gap.Hi {
			continue
		}
		f := &Finding{Kind: Missing, Text: "the record that lists these messages is missing", Effect: effectUnreadable, Remedy: remedyRestore()}
		f.setRange(id, gap.Lo, gap.Hi)
		sc.report(f)
	}
}

// checkDamagedPages reports the damaged pages of a segment. Each is assumed to extend to the next page or the tail.
func (sc *scan) checkDamagedPages(id queue.SegmentID, s *segmentInfo) {
	for i, p := range s.damagedPages {
		end := p.first
		for _, gap := range s.gaps() {
			if gap.Lo <= p.first && p.first < gap.Hi {
				end = min(gap.Hi, s.tailFirst)
			}
		}
		if i+1 < len(s.damagedPages) {
			end = min(end, s.damagedPages[i+1].first)
		}
		f := &Finding{
			Kind: Corrupt, Segment: id, Key: p.At.String(), Text: "a record that lists messages is damaged",
			Effect: "the segment's storage cannot be freed", Remedy: remedyRestore(),
		}
		switch from := max(p.first, s.start); {
		case !s.hasHead && (!sc.deleting(s.topic) || sc.forked(s.topic)): // the extent of the loss is unknown
		case from >= end:
			sc.offerRepair(f, p.Damaged, replacement{loss: "a list of messages that were already dropped"})
		default:
			f.setRange(id, from, end)
			f.Text, f.Effect = "the record that lists these messages is damaged", effectUnreadable
			sc.offerRepair(f, p.Damaged, replacement{
				loss: fmt.Sprintf("the messages %s to %s", f.First, f.Last), rebuilt: droppedPage(id, p.first, end, p.previousRolled),
			})
		}
		sc.reportDamaged(f, p.Damaged)
	}
}

// droppedPage returns a page for [first, end) whose messages count as expired, so that the offsets stay dense.
func droppedPage(id queue.SegmentID, first, end queue.Offset, rolled queue.Millis) *record.RefPage {
	page := &record.RefPage{Segment: id, First: first, Rolled: max(rolled, 1)}
	for off := first; off < end; off += queue.MaxBatchRecords {
		page.Refs = append(page.Refs, record.DroppedRef(uint32(min(end-off, queue.MaxBatchRecords)), page.Rolled))
	}
	return page
}
