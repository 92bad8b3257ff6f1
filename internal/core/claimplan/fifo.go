package claimplan

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A FIFO claim (Input.FIFO) selects messages as a receive from an SQS FIFO queue does. In this file a group is an SQS
// message group: the messages of one key. A message without a key is a group of its own. The code here only restricts what a scan
// may select. The scan itself still enforces the order within each group.
//
// An SQS consumer handles its messages one after another, so with interleaved groups in log order, the first consumer would lock
// all groups. Other claims keep log order, because their consumers run the keys of a response in parallel.

const (
	// messageGroupLookahead limits the messages of other groups that a claim skips to find more messages of its own groups,
	// and messageGroupLookaheadRefs the batch indexes that it reads for that. The first stays below cursors.MaxWaiting, which would
	// split the cursor.
	messageGroupLookahead     = cursors.MaxWaiting * 9 / 10
	messageGroupLookaheadRefs = 128
	// sparseDistance is the mean distance between a group's messages above which the group is sparse. Every message
	// that is taken out of log order adds two ranges to the cursor, and a large cursor moves groups to leaves, at
	// several writes each. That is too expensive for groups with few messages, so sparse groups are gathered only while
	// the cursor is small.
	//
	// Without this bound, a backlog of 5,000 messages in 5,000 random groups takes 50 times the write units.
	sparseDistance = 150
)

// scanFIFO selects the messages of a FIFO claim. The result is nil if the plan must take nothing.
func (p *plan) scanFIFO(ctx context.Context) (*cursors.Scanner, error) {
	switch cont := p.src.Continuation; {
	case p.MessagesLeft <= 0, cont != nil && cont.Leaves != p.cur.Leaves:
		return nil, nil
	case cont != nil:
		id := admission.MessageGroupID(cont.Key)
		quota := &admission.MessageGroupQuota{
			Left: map[admission.MessageGroupID]int{id: p.MessagesLeft}, Last: id,
			MaxSkips: cursors.MaxWaiting + messageGroupLookahead, MaxRefs: messageGroupLookaheadRefs,
		}
		return p.scan(ctx, scanOptions{quota: quota})
	}
	return p.scanByMessageGroup(ctx)
}

// scanByMessageGroup selects as many messages as it can of the group with the oldest message, then of the next group, and so
// on.
func (p *plan) scanByMessageGroup(ctx context.Context) (*cursors.Scanner, error) {
	var o scanOptions
	inLogOrder, err := p.scan(ctx, o)
	if err != nil || p.cur.Chain() != "" {
		return inLogOrder, err
	}
	// A group that keeps failing stays the oldest. Every other time on average it yields to the groups that have not failed, and
	// otherwise to those that have waited longer.
	if slices.ContainsFunc(inLogOrder.Selections, selectsFailing) && p.isCrowded(inLogOrder) {
		if p.in.Pass.Choose("failing group", p.seg.ID, 2) == 0 {
			others, err := p.scan(ctx, scanOptions{skipFailing: true})
			if err != nil {
				return nil, err
			}
			if others.MessagesLeft < p.MessagesLeft {
				inLogOrder, o.skipFailing = others, true
			}
		}
		if inLogOrder, o, err = p.rescanForOverdue(ctx, inLogOrder, o); err != nil {
			return nil, err
		}
	}
	if !inLogOrder.Filled || p.cur.Leaf != "" {
		return inLogOrder, nil // all available messages fit, or each has another key
	}
	o.quota, err = p.chooseMessageGroups(ctx, o, inLogOrder)
	if err != nil || o.quota == nil {
		return inLogOrder, err
	}
	return p.scan(ctx, o)
}

// chooseMessageGroups looks ahead for more messages of the groups in a full selection, and gives the oldest groups as much of
// the response as they can use. It returns nil if that would not change the selection.
func (p *plan) chooseMessageGroups(ctx context.Context, o scanOptions, inLogOrder *cursors.Scanner) (*admission.MessageGroupQuota, error) {
	groups, size := admission.SelectedMessageGroups(inLogOrder)
	if len(groups) < 2 || len(groups) == size && p.skipsLookahead() {
		return nil, nil
	}
	maxSkips := max(messageGroupLookahead, cursors.MaxScanSkips-inLogOrder.SkipsLeft+messageGroupLookahead/2)
	o.quota = &admission.MessageGroupQuota{
		Left: make(map[admission.MessageGroupID]int), Last: groups[0].ID, MaxSkips: maxSkips, MaxRefs: messageGroupLookaheadRefs,
	}
	for _, g := range groups {
		o.quota.Left[g.ID] = size
	}
	wide := *p
	wide.MessagesLeft, wide.LimitsBytes = size*len(groups), false
	ahead, err := wide.scan(ctx, o)
	if logview.IsUnreadable(err) {
		return nil, nil // the claim that reaches the damaged page handles it
	} else if err != nil {
		return nil, err
	}
	groups, found := admission.SelectedMessageGroups(ahead)
	if found <= size {
		return nil, nil
	}
	distance := (maxSkips - ahead.SkipsLeft) * len(groups) / (found - size)
	if distance > sparseDistance && (p.cur.EstimatedSize() > p.in.Cursors.MaxCursorBytes || p.cur.Leaves.End != 0) {
		return nil, nil
	}
	chosen := &admission.MessageGroupQuota{Left: make(map[admission.MessageGroupID]int), MaxSkips: maxSkips + found, MaxRefs: cursors.MaxScanRefs}
	var end queue.Offset
	for _, g := range groups {
		n := min(len(g.Offsets), size)
		if n == 0 {
			break
		}
		chosen.Left[g.ID], size = n, size-n
		if g.Offsets[n-1] >= end {
			end, chosen.Last = g.Offsets[n-1], g.ID
		}
	}
	return chosen, nil
}

// Continuation restricts the plan of a first record to one key, whose leaves the response holds completely.
type Continuation struct {
	Key logview.KeyHash
	// Leaves is the record's value from before those leaves were read. If it has changed, the key may have further
	// leaves.
	Leaves record.Leaves
}
