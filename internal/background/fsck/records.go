package fsck

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// The compactor merges batches below smallBatch once a segment has a few MB of them. A segment with more than
	// maxUnmergedBytes of them, and no work record, has been missed.
	smallBatch       = 900 << 10
	maxUnmergedBytes = 32 << 20
)

// checkRecords checks the scanned records against each other.
func (sc *scan) checkRecords() {
	for _, s := range sc.segments {
		if s.desc != nil && s.desc.Sealed == 0 {
			t := sc.topic(s.topic)
			t.open = append(t.open, s.desc)
		}
		if s.archived {
			sc.topic(s.topic).archived++
		}
	}
	for id, t := range sc.topics {
		if !sc.hasRemoval(id) {
			sc.checkTopic(id, t)
			sc.checkForks(id, t)
		}
	}
	for id, s := range sc.segments {
		if s.desc != nil && (!sc.deleting(s.topic) || sc.forked(s.topic)) {
			sc.checkSegment(id, s)
		}
		sc.checkDamagedPages(id, s)
	}
	// These come after the topics, so a repair gives a topic a new name before it deletes the damaged one.
	for _, d := range sc.damaged {
		sc.checkDamaged(d)
	}
	sc.checkSchedules()
	for id, g := range sc.groups {
		sc.checkCursorGroup(id, g)
	}
	for _, c := range sc.cursors {
		sc.checkCursor(&c)
	}
	for _, sub := range sc.subs {
		for seg, start := range sub.Cut { // where cursors will be created
			sc.checkCursor(&cursor{sub.ID, seg, start})
		}
	}
	for i := range sc.partitions {
		sc.checkPartition(&sc.partitions[i])
	}
}

// hasRemoval reports whether a topic has a removal record, because it is being removed or created.
func (sc *scan) hasRemoval(id queue.TopicID) bool { return sc.removals[string(id)] }

// deleting reports whether a topic can no longer be used.
func (sc *scan) deleting(id queue.TopicID) bool {
	t := sc.topics[id]
	return sc.hasRemoval(id) || t != nil && t.State == record.TopicDeleting
}

// forked reports whether forks read a topic's segments.
func (sc *scan) forked(id queue.TopicID) bool { return len(sc.topic(id).Forks) > 0 }

// checkForks checks that a topic and its forks refer to each other.
func (sc *scan) checkForks(id queue.TopicID, t *topic) {
	report := func(kind Kind, text, effect, remedy string) {
		sc.report(&Finding{
			Kind: kind, Topic: t.name, Key: record.ForkKey(id, t.Depth).String(), Text: text, Effect: effect, Remedy: remedy,
		})
	}
	gone := func(id queue.TopicID) bool { return sc.topics[id] == nil || !sc.topics[id].exists }
	switch origin := t.lineage.Origin(); {
	case !t.exists:
	case len(t.lineage) != t.Depth:
		report(Missing, "a record of what the fork inherits is missing", "the topic cannot be used", remedyRestore())
	case slices.ContainsFunc(t.lineage, func(f *record.Fork) bool { return gone(f.Parent) }):
		report(Missing, "a topic that it was forked from is missing", "inherited messages cannot be read", remedyRestore())
	case origin != nil && !slices.Contains(sc.topics[origin.Parent].Forks, id):
		report(Inconsistent, "its parent does not list the fork", "inherited messages may be deleted", remedyReportBug)
	case slices.ContainsFunc(t.Forks, gone):
		report(Missing, "one of its forks is missing", "none of the topic's storage is freed", remedyRestore())
	}
}

func (sc *scan) checkTopic(id queue.TopicID, t *topic) {
	f := &Finding{Topic: t.name, Key: record.TopicPK(id)}
	switch {
	case !t.exists && t.name != "":
		f.Kind, f.Text = Missing, "the name refers to a topic that no longer exists"
		f.Effect, f.Remedy = "the topic cannot be used", remedyRestore()
	case !t.exists:
		return // its leftovers are reported by partition
	case t.State == record.TopicDeleting:
		f.Kind, f.Text, f.Harmless = Unreferenced, "the topic was deleted, but its records remain", true
		f.Effect, f.Remedy, f.fix = effectSpace, remedyCompactor, sc.fixByRemoval(id)
	case t.name == "" && sc.nameMayBeIntact():
		return // reported with the name's record
	case t.name == "":
		f.Kind, f.Text, f.Effect = Missing, "the topic's name record is missing", "the topic cannot be used, and its messages will be removed"
		f.Remedy, f.fix = "--repair names it "+lostName(id), sc.fixName(id)
	case !tiles(t.open, queue.Ring()):
		f.Kind, f.Text = Inconsistent, "its open segments do not cover all slots exactly once"
		f.Effect, f.Remedy = "messages with some keys cannot be sent, or lose their order", remedyReportBug
	case t.archiveCount != t.archived:
		f.Kind, f.Harmless = Inconsistent, true
		f.Text = fmt.Sprintf("it counts %d archived segments and has %d", t.archiveCount, t.archived)
		f.Effect, f.Remedy, f.fix = "its status shows wrong totals", "--repair counts again", sc.fixArchiveTotals(id)
	default:
		return
	}
	sc.report(f)
}

// tiles reports whether the segments cover each slot of a range exactly once.
func tiles(segs []*record.Segment, all queue.SlotRange) bool {
	slices.SortFunc(segs, func(a, b *record.Segment) int { return cmp.Compare(a.Range.Lo, b.Range.Lo) })
	next := all.Lo
	for _, s := range segs {
		if s.Range.Lo != next {
			return false
		}
		next = s.Range.Hi
	}
	return next == all.Hi
}

// covered reports whether the successors of a segment cover all of its slots.
func (sc *scan) covered(s *segmentInfo) bool {
	next := s.desc.Range.Lo
	ranges := make([]queue.SlotRange, 0, len(s.desc.Successors))
	for _, id := range s.desc.Successors {
		if to := sc.segments[id]; to != nil && to.desc != nil {
			ranges = append(ranges, to.desc.Range)
		}
	}
	slices.SortFunc(ranges, func(a, b queue.SlotRange) int { return cmp.Compare(a.Lo, b.Lo) })
	for _, r := range ranges {
		if r.Lo <= next {
			next = max(next, r.Hi)
		}
	}
	return next >= s.desc.Range.Hi
}

func (sc *scan) checkSegment(id queue.SegmentID, s *segmentInfo) {
	topic := sc.topic(s.topic).name
	report := func(kind Kind, text, effect, remedy string) {
		sc.report(&Finding{
			Kind: kind, Topic: topic, Segment: id, Key: record.HeadKey(id).String(), Text: text, Effect: effect, Remedy: remedy,
		})
	}
	if !s.hasHead {
		if !sc.damagedKeys[record.HeadKey(id)] {
			report(Missing, "the segment's head is missing",
				"nothing can be written to the segment, and its newest messages cannot be read", remedyRestore())
		}
		return
	}
	switch {
	case s.slots != s.desc.Range:
		report(Inconsistent, "topic and segment disagree about its slots", "messages with some keys may lose their order", remedyReportBug)
	case s.sealed != (s.desc.Sealed != 0) && (!s.sealed || sc.topic(s.topic).State == record.TopicOpen):
		report(Inconsistent, "topic and segment disagree about whether it is sealed",
			"messages may be rejected, or lose their order", remedyReportBug)
	case s.desc.Sealed != 0 && len(s.desc.Successors) > 0 && !sc.covered(s):
		report(Inconsistent, "the segments after it do not cover all of its slots",
			"consumers may miss messages that came later", remedyReportBug)
	}
	if s.unmergedBytes > maxUnmergedBytes && !sc.work[id] {
		sc.report(&Finding{
			Kind: Inconsistent, Harmless: true, Topic: topic, Segment: id, Key: record.HeadPK(id),
			Text:   "the segment has many batches to merge, but is not scheduled for compaction",
			Effect: "its messages take more requests to read", Remedy: "--repair notifies the compactor", fix: sc.fixMissedMerge(id, s.topic),
		})
	}
	sc.checkMissingPages(id, s)
}

func (sc *scan) checkCursor(c *cursor) {
	sub, seg := sc.subs[c.sub], sc.segments[c.seg]
	if sub == nil || seg == nil || !seg.hasHead || c.next <= seg.next || sc.hasRemoval(sub.Topic) {
		return
	}
	sc.report(&Finding{
		Kind: Inconsistent, Topic: sc.topic(sub.Topic).name, Subscription: sub.Name, Segment: c.seg,
		Key: record.CursorKey(c.sub, c.seg).String(),
		// The text identifies the finding in both scans, so it must not change with appends.
		Text:   fmt.Sprintf("the subscription is at message %d, and the segment ends at an earlier one", c.next),
		Effect: fmt.Sprintf("the subscription will skip the next messages, from %d to %d", seg.next, c.next-1),
		Remedy: "--repair moves it back, and so does its next claim; some messages may be delivered again",
		fix:    sc.fixCursorAhead(sub, c.seg),
	})
}

// checkPartition reports a partition whose topic, segment or subscription no longer exists.
func (sc *scan) checkPartition(p *partition) {
	f := &Finding{Kind: Unreferenced, Harmless: true, Segment: p.seg, Key: p.pk, Effect: effectSpace, Remedy: remedyCompactor}
	seg := sc.segments[p.seg]
	switch {
	case p.round != "":
		if sc.rounds[p.round] {
			return
		}
		f.Text, f.fix = "job counts remain of a subscription that no longer exists", sc.fixByDeleting(p.pk)
	case p.sub != "":
		if sc.removals[string(p.sub)] || seg != nil && (sc.hasRemoval(seg.topic) || sc.subs[p.sub] != nil) {
			return
		}
		f.Text, f.fix = "records remain of a subscription that no longer exists", sc.fixByDeleting(p.pk)
	case p.seg != "" && seg != nil && (seg.desc != nil || seg.hasHead && p.pk != record.HeadPK(p.seg)):
		return // checkSegment covers it
	case p.seg != "":
		f.Text, f.fix = "records remain of a segment that no longer exists", sc.fixByDeleting(p.pk)
		if seg != nil && seg.next > seg.start {
			f.Kind, f.Harmless, f.Text, f.fix = Missing, false, "no topic has this segment", nil
			f.Effect, f.Remedy = "its messages cannot be read", remedyRestore()
			f.setRange(p.seg, seg.start, seg.next)
		} else if seg != nil && seg.pages > 0 {
			f.fix = sc.fixOrphanSegment(p.seg)
		}
	default:
		if t := sc.topics[p.topic]; sc.hasRemoval(p.topic) || t != nil && (t.exists || t.name != "") {
			return
		}
		f.Text, f.fix = "records remain of a topic that no longer exists", sc.fixByRemoval(p.topic)
	}
	sc.report(f)
}

// checkSchedules checks that the next occurrence of each schedule is in the index of due occurrences.
func (sc *scan) checkSchedules() {
	for _, due := range sc.schedules {
		if t := sc.topics[due.Topic]; due.At != 0 && !sc.occurrences[due] && !sc.damagedKeys[due.Key()] && t != nil && !sc.deleting(due.Topic) {
			sc.report(&Finding{
				Kind: Missing, Topic: t.name, Key: due.Key().String(), Text: "the next occurrence of schedule " + due.Name + " is missing",
				Effect: "the schedule appends nothing", Remedy: "remove the schedule and add it again",
			})
		}
	}
}
