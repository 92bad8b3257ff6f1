package admission

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// MessageGroupID identifies a FIFO message group within a segment; see cursors.ChainNumber.
type MessageGroupID = uint64

// MessageGroupQuota restricts a scan to some groups. The caller has made sure that no message in a leaf blocks them.
type MessageGroupQuota struct {
	// Left is how many more messages of each group may be selected.
	Left map[MessageGroupID]int
	// Last is the group that ends the scan when its quota is used up.
	Last MessageGroupID
	// MaxSkips and MaxRefs replace the scan's usual limits.
	MaxSkips, MaxRefs int
}

// messageGroupRule applies a MessageGroupQuota to a scan.
type messageGroupRule struct {
	admitAll
	sc    *cursors.Scanner
	quota *MessageGroupQuota
}

// LimitMessageGroups makes a scan select only as many messages of each group as the quota has left.
func LimitMessageGroups(sc *cursors.Scanner, quota *MessageGroupQuota) {
	sc.SkipsLeft, sc.RefsLeft = quota.MaxSkips, quota.MaxRefs
	sc.AddRule(&messageGroupRule{sc: sc, quota: quota}, cursors.Sequential)
}

func (r *messageGroupRule) Admit(_ context.Context, m cursors.Message) (bool, error) {
	return r.quota.Left[cursors.ChainNumber(m.Keys[0], m.Offset)] > 0, nil
}

func (r *messageGroupRule) Observe(off queue.Offset, key logview.KeyHash, selected bool) {
	if !selected {
		return
	}
	r.quota.Left[cursors.ChainNumber(key, off)]--
	if r.quota.Left[r.quota.Last] == 0 {
		r.sc.Filled = true
	}
}

// SelectedMessageGroup is the offsets that a scan has selected of one group, in ascending order.
type SelectedMessageGroup struct {
	ID      MessageGroupID
	Offsets []queue.Offset
}

// SelectedMessageGroups lists what the scan has selected by group, starting with the group that has the oldest message. total
// is the number of messages.
func SelectedMessageGroups(sc *cursors.Scanner) (groups []SelectedMessageGroup, total int) {
	index := make(map[MessageGroupID]int)
	for _, sel := range sc.Selections {
		for _, r := range sel.Runs {
			for i, key := range r.Keys {
				off := r.Lo + queue.Offset(i)
				id := cursors.ChainNumber(key, off)
				if _, known := index[id]; !known {
					index[id], groups = len(groups), append(groups, SelectedMessageGroup{ID: id})
				}
				groups[index[id]].Offsets = append(groups[index[id]].Offsets, off)
				total++
			}
		}
	}
	for _, g := range groups {
		slices.Sort(g.Offsets)
	}
	slices.SortFunc(groups, func(a, b SelectedMessageGroup) int { return cmp.Compare(a.Offsets[0], b.Offsets[0]) })
	return groups, total
}
