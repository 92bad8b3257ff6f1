package admission

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// floodRule withholds the runs that the lookahead of a fair subscription has classified as floods.
type floodRule struct {
	admitAll
	floods []record.OffsetRange
}

// DeferFloods makes a scan pass over runs of new messages, which must be sorted and disjoint.
func DeferFloods(sc *cursors.Scanner, floods []record.OffsetRange) {
	sc.AddRule(&floodRule{floods: floods}, cursors.Offsets)
}

func (f *floodRule) Withheld(r record.OffsetRange) record.OffsetRange {
	i, _ := slices.BinarySearchFunc(f.floods, r.Lo, func(flood record.OffsetRange, off queue.Offset) int { return cmp.Compare(flood.Lo, off) })
	if i == len(f.floods) || f.floods[i].Hi > r.Hi {
		return record.OffsetRange{}
	}
	return f.floods[i]
}
