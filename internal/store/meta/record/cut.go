package record

import (
	"cmp"
	"encoding/json"
	"math"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Mark is an offset in a segment, with the total size of the message bodies below it.
type Mark struct {
	Offset queue.Offset
	Bytes  uint64
}

// EndMark returns a mark at or after the end of a sealed segment, for use where the segment's size is not known.
func EndMark(end queue.Offset) Mark { return Mark{end, math.MaxUint64} }

// MarshalJSON encodes the mark as a pair, because a record must have space for the marks of 5,000 segments.
func (m Mark) MarshalJSON() ([]byte, error) {
	return json.Marshal([2]uint64{uint64(m.Offset), m.Bytes})
}

// UnmarshalJSON decodes that pair.
func (m *Mark) UnmarshalJSON(data []byte) error {
	var pair [2]uint64
	err := json.Unmarshal(data, &pair)
	*m = Mark{queue.Offset(pair[0]), pair[1]}
	return err
}

// Cut is a position in a topic. Its size does not grow with the topic's history: a segment without a mark lies entirely
// before the cut if its epoch is at most Behind, and entirely after it otherwise. The zero Cut is before all messages.
type Cut struct {
	Behind queue.Epoch              `json:"behind,omitempty"`
	Marks  map[queue.SegmentID]Mark `json:"marks,omitempty"`
}

// IsZero reports whether nothing lies before the cut.
func (c Cut) IsZero() bool { return c.Behind == 0 && len(c.Marks) == 0 }

// At returns the cut's position in a segment, which is queue.MaxOffset if the whole segment lies before the cut.
func (c Cut) At(id queue.SegmentID, epoch queue.Epoch) Mark {
	mark, marked := c.Marks[id]
	if !marked && c.Behind != 0 && epoch <= c.Behind {
		return EndMark(queue.MaxOffset)
	}
	return mark
}

// Offsets returns the offset of each mark.
func (c Cut) Offsets() map[queue.SegmentID]queue.Offset {
	out := make(map[queue.SegmentID]queue.Offset, len(c.Marks))
	for id, mark := range c.Marks {
		out[id] = mark.Offset
	}
	return out
}

// Point is the position of a cut in one segment.
type Point struct {
	*Segment
	Mark
	// Passed means that the segment is sealed and the cut is at its end.
	Passed bool
	// NewlySealed means that the segment was sealed after its descriptor was read.
	NewlySealed bool
}

// CutOf returns the Cut through points that has the fewest marks, because a topic may have had more segments than fit
// into a record. Behind is at least minEpoch, if possible.
func CutOf(points []Point, minEpoch queue.Epoch) Cut {
	points = slices.Clone(points)
	slices.SortStableFunc(points, func(a, b Point) int { return cmp.Compare(a.Epoch, b.Epoch) })
	drained := drainedOf(points)
	// A segment that was sealed after it was read has successors that may be missing from points. Behind must not skip
	// those.
	last := queue.Epoch(math.MaxUint64)
	entries := 0
	for _, p := range points {
		if p.NewlySealed {
			last = min(last, p.Epoch)
		}
		if p.Offset > 0 {
			entries++
		}
	}
	behind, fewest := queue.Epoch(0), entries
	if minEpoch > 0 {
		fewest = math.MaxInt
	}
	for i, p := range points {
		if p.Offset > 0 {
			entries--
		}
		if !drained[p.ID] {
			entries++
		}
		whole := i+1 == len(points) || points[i+1].Epoch > p.Epoch
		if whole && p.Epoch >= minEpoch && p.Epoch <= last && entries <= fewest {
			behind, fewest = p.Epoch, entries
		}
	}
	cut := Cut{Behind: behind, Marks: make(map[queue.SegmentID]Mark)}
	for _, p := range points {
		if p.Epoch <= behind && !drained[p.ID] || p.Epoch > behind && p.Offset > 0 {
			cut.Marks[p.ID] = p.Mark
		}
	}
	return cut
}

// drainedOf finds the segments that are passed and whose predecessors are all passed too. points must be sorted by
// epoch, so that predecessors come first.
func drainedOf(points []Point) map[queue.SegmentID]bool {
	drained := make(map[queue.SegmentID]bool, len(points))
	for _, p := range points {
		done := p.Passed
		for _, id := range p.Predecessors {
			if before, known := drained[id]; known && !before {
				done = false
			}
		}
		drained[p.ID] = done
	}
	return drained
}
