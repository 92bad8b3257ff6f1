package record

import (
	"cmp"
	"encoding/json"
	"math"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Mark is an offset of a segment, with the length of the bodies below it.
type Mark struct {
	Offset queue.Offset
	Bytes  uint64
}

// EndMark is a mark at or after the end of a sealed segment, whatever its bytes are.
func EndMark(end queue.Offset) Mark { return Mark{end, math.MaxUint64} }

// MarshalJSON writes a pair: a record has to hold the marks of 5,000 segments.
func (m Mark) MarshalJSON() ([]byte, error) {
	return json.Marshal([2]uint64{uint64(m.Offset), m.Bytes})
}

// UnmarshalJSON reads that pair.
func (m *Mark) UnmarshalJSON(data []byte) error {
	var pair [2]uint64
	err := json.Unmarshal(data, &pair)
	*m = Mark{queue.Offset(pair[0]), pair[1]}
	return err
}

// Cut is a position in a topic, whose size does not grow with the topic's history. Of the segments without a mark, those
// made up to the epoch Behind lie before it, and later ones after it. The zero Cut is before everything.
type Cut struct {
	Behind queue.Epoch              `json:"behind,omitempty"`
	Marks  map[queue.SegmentID]Mark `json:"marks,omitempty"`
}

// IsZero reports whether nothing lies before the cut.
func (c Cut) IsZero() bool { return c.Behind == 0 && len(c.Marks) == 0 }

// At is where the cut is in a segment of an epoch; at queue.MaxOffset if all of it lies before.
func (c Cut) At(id queue.SegmentID, epoch queue.Epoch) Mark {
	mark, marked := c.Marks[id]
	if !marked && c.Behind != 0 && epoch <= c.Behind {
		return EndMark(queue.MaxOffset)
	}
	return mark
}

// Offsets are those of the marks.
func (c Cut) Offsets() map[queue.SegmentID]queue.Offset {
	out := make(map[queue.SegmentID]queue.Offset, len(c.Marks))
	for id, mark := range c.Marks {
		out[id] = mark.Offset
	}
	return out
}

// Point is where a cut is in one segment.
type Point struct {
	*Segment
	Mark
	// Passed: the segment is sealed, and the cut is at its end.
	Passed bool
	// NewlySealed: it was sealed after its descriptor was read.
	NewlySealed bool
}

// CutOf finds the Cut with the fewest marks, because a topic may have had more segments than fit into a record. Behind is at
// least the epoch least, if that is possible.
func CutOf(points []Point, least queue.Epoch) Cut {
	points = slices.Clone(points)
	slices.SortStableFunc(points, func(a, b Point) int { return cmp.Compare(a.Epoch, b.Epoch) })
	drained := drainedOf(points)
	// Segments sealed since they were read have successors that may be missing, and that must not be skipped.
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
	if least > 0 {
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
		if whole && p.Epoch >= least && p.Epoch <= last && entries <= fewest {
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

// drainedOf finds the segments that are passed, as are all their predecessors. points are ordered by epoch, so predecessors come
// first.
func drainedOf(points []Point) map[queue.SegmentID]bool {
	drained := make(map[queue.SegmentID]bool, len(points))
	for _, p := range points {
		is := p.Passed
		for _, id := range p.Predecessors {
			if before, known := drained[id]; known && !before {
				is = false
			}
		}
		drained[p.ID] = is
	}
	return drained
}
