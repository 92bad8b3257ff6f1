package fsck

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file checks cursor groups. Every repair dissolves the group, and the topic's dispatcher then forms a new one.

// What the repair of a cursor group can give up.
const (
	lossSinceJoining = "the progress of the affected subscribers since they joined the group, so they get those messages again"
	lossOfLead       = "the lead of any subscriber that was ahead of its group, so it gets those messages again"
)

// cursorGroup is what a scan has found of a segment's cursor group. A record is nil if it is missing or damaged.
type cursorGroup struct {
	position       *record.GroupPosition
	members        *record.GroupMembers
	membersVersion meta.Version
	// joined has the subscriptions whose cursors are InGroup.
	joined    map[queue.SubscriptionID]bool
	dissolved bool
}

func (sc *scan) group(id queue.SegmentID) *cursorGroup {
	g := sc.groups[id]
	if g == nil {
		g = &cursorGroup{joined: make(map[queue.SubscriptionID]bool)}
		sc.groups[id] = g
	}
	return g
}

// intact reports whether the group has both records, from the same transaction.
func (g *cursorGroup) intact() bool {
	return g.position != nil && g.members != nil && g.position.Members == g.membersVersion
}

// subscriptionsIn returns the existing subscriptions that are members according to the group or to their cursors. A
// deleted subscription may stay listed until the next message.
func (sc *scan) subscriptionsIn(g *cursorGroup) []queue.SubscriptionID {
	ids := slices.Collect(maps.Keys(g.joined))
	if g.members != nil {
		ids = append(ids, g.members.IDs...)
	}
	slices.Sort(ids)
	return slices.DeleteFunc(slices.Compact(ids), func(id queue.SubscriptionID) bool { return sc.subs[id] == nil })
}

func (sc *scan) checkCursorGroup(id queue.SegmentID, g *cursorGroup) {
	seg, key := sc.segments[id], record.GroupPositionKey(id)
	switch {
	case seg == nil || seg.desc == nil || sc.deleting(seg.topic): // the compactor or checkPartition removes it
	case sc.damagedKeys[key] || sc.damagedKeys[record.GroupMembersKey(id)]: // checkDamaged reports it
	case !g.intact():
		sc.reportCursorGroup(g, &Finding{
			Segment: id, Key: key.PK, Text: "a record of the segment's cursor group is missing or outdated",
			Effect: effectOfDamage(meta.KindGroupPosition), loss: lossSinceJoining,
		})
	default:
		for _, sub := range sc.subscriptionsIn(g) {
			sc.checkMember(seg, g, sc.subs[sub])
		}
		if seg.hasHead && g.position.Next > seg.next {
			sc.reportCursorGroup(g, &Finding{
				Segment: id, Key: key.String(), Effect: "the topic's forwards and SNS subscriptions will skip the next messages",
				Text: fmt.Sprintf("the cursor group is at message %d, and the segment ends at an earlier one", g.position.Next),
			})
		}
	}
}

// checkMember checks that a subscription's cursor and an intact group agree.
func (sc *scan) checkMember(seg *segmentInfo, g *cursorGroup, sub *record.Subscription) {
	key := record.CursorKey(sub.ID, seg.desc.ID)
	f := &Finding{Subscription: sub.Name, Segment: seg.desc.ID, Key: key.String()}
	switch {
	case !g.members.Has(sub.ID):
		f.Text, f.Effect = "the cursor has joined a group that does not list it", effectOfDamage(meta.KindCursor)
		f.loss = lossSinceJoining
		sc.reportCursorGroup(g, f)
	case g.joined[sub.ID]:
		sc.checkCursor(&cursor{sub.ID, seg.desc.ID, g.position.OffsetOf(g.members, sub.ID)})
	case sc.damagedKeys[key]: // checkDamaged reports it
	case seg.archived && seg.start == seg.next: // retention removes the cursors before the group
	default:
		f.Text, f.Effect = "a cursor group lists the subscription, whose cursor has not joined it", "messages may be delivered twice"
		sc.reportCursorGroup(g, f)
	}
}

func (sc *scan) reportCursorGroup(g *cursorGroup, f *Finding) {
	// A scan can read a cursor before a join or leave, and the group after it. If that happens in both scans, they see
	// different versions of the members.
	f.Kind, f.version = Inconsistent, g.membersVersion
	f.Remedy, f.fix = remedyOfLoss(f.loss), sc.fixCursorGroup(f.Segment)
	sc.report(f)
}

// fixCursorGroup returns the repair that dissolves a segment's group, once for all findings about it.
func (sc *scan) fixCursorGroup(id queue.SegmentID) func(context.Context) error {
	return func(ctx context.Context) error {
		g := sc.group(id)
		if g.dissolved {
			return nil
		}
		g.dissolved = true // an error ends all repairs
		return cursorgroup.Dissolve(ctx, sc.Meta, sc.IDs, id, sc.subscriptionsIn(g))
	}
}
