package fsck

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// The compactor merges batches below smallBatch as soon as there are some MB of them. With maxSmall it has not been told.
	smallBatch = 1 << 20
	maxSmall   = 32 << 20
)

// judge compares what the records say of each other.
func (l *look) judge() {
	for _, s := range l.segments {
		if s.desc != nil && s.desc.Sealed == 0 {
			t := l.topic(s.topic)
			t.open = append(t.open, s.desc)
		}
		if s.archived {
			l.topic(s.topic).archived++
		}
	}
	for id, t := range l.topics {
		if !l.ending(id) {
			l.judgeTopic(id, t)
			l.judgeForks(id, t)
		}
	}
	for id, s := range l.segments {
		if s.desc != nil && (!l.deleting(s.topic) || l.forked(s.topic)) {
			l.judgeSegment(id, s)
		}
	}
	l.judgeSchedules()
	for _, c := range l.cursors {
		l.judgeCursor(&c)
	}
	for i := range l.parts {
		l.judgePart(&l.parts[i])
	}
}

// ending reports whether a topic is being removed, or made.
func (l *look) ending(id queue.TopicID) bool { return l.removals[string(id)] }

// deleting reports whether nobody can use a topic any more.
func (l *look) deleting(id queue.TopicID) bool {
	t := l.topics[id]
	return l.ending(id) || t != nil && t.State == record.TopicDeleting
}

// forked reports whether forks read a topic's segments.
func (l *look) forked(id queue.TopicID) bool { return len(l.topic(id).Forks) > 0 }

// judgeForks checks that a topic and its forks know of each other.
func (l *look) judgeForks(id queue.TopicID, t *topic) {
	say := func(kind Kind, text, effect, remedy string) {
		l.report(&Finding{Kind: kind, Topic: t.name, Key: record.ForkKey(id, t.Depth).String(), Text: text, Effect: effect, Remedy: remedy})
	}
	gone := func(id queue.TopicID) bool { return l.topics[id] == nil || !l.topics[id].there }
	switch origin := t.lineage.Origin(); {
	case !t.there:
	case len(t.lineage) != t.Depth:
		say(Missing, "a record of what the fork inherits is gone", "the topic cannot be used", restore)
	case slices.ContainsFunc(t.lineage, func(f *record.Fork) bool { return gone(f.Parent) }):
		say(Missing, "a topic that it was forked from is gone", "inherited messages cannot be read", restore)
	case origin != nil && !slices.Contains(l.topics[origin.Parent].Forks, id):
		say(Inconsistent, "its parent does not know of the fork", "inherited messages may be deleted", fault)
	case slices.ContainsFunc(t.Forks, gone):
		say(Missing, "one of its forks is gone", "nothing of the topic is freed", restore)
	}
}

func (l *look) judgeTopic(id queue.TopicID, t *topic) {
	f := &Finding{Topic: t.name, Key: record.TopicPK(id)}
	switch {
	case !t.there && t.name != "":
		f.Kind, f.Text = Missing, "the name leads to a topic that is gone"
		f.Effect, f.Remedy = "the topic cannot be used", restore
	case !t.there:
		return // what is left of it is reported by its partitions
	case t.State == record.TopicDeleting:
		f.Kind, f.Text, f.Harmless = Unreferenced, "the topic was deleted, and is still there", true
		f.Effect, f.Remedy, f.fix = roomOnly, byCompactor, l.removing(id)
	case t.name == "":
		f.Kind, f.Text, f.Effect = Missing, "the topic's name is gone", "the topic cannot be used, and its messages will be removed"
		f.Remedy, f.fix = "--repair names it "+lostName(id), l.rename(id)
	case !tiles(t.open, queue.Ring()):
		f.Kind, f.Text = Inconsistent, "its open segments do not cover all slots exactly once"
		f.Effect, f.Remedy = "messages with some keys cannot be sent, or lose their order", fault
	case t.archive != t.archived:
		f.Kind, f.Harmless = Inconsistent, true
		f.Text = fmt.Sprintf("it counts %d archived segments and has %d", t.archive, t.archived)
		f.Effect, f.Remedy, f.fix = "its status shows wrong sums", "--repair counts again", l.recount(id)
	default:
		return
	}
	l.report(f)
}

// tiles reports whether segments cover a range, each slot once.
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

// covered reports whether the successors of a segment take all of its slots.
func (l *look) covered(s *segmentFacts) bool {
	next := s.desc.Range.Lo
	ranges := make([]queue.SlotRange, 0, len(s.desc.Successors))
	for _, id := range s.desc.Successors {
		if to := l.segments[id]; to != nil && to.desc != nil {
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

func (l *look) judgeSegment(id queue.SegmentID, s *segmentFacts) {
	topic := l.topic(s.topic).name
	say := func(kind Kind, text, effect, remedy string) {
		l.report(&Finding{Kind: kind, Topic: topic, Segment: id, Key: record.HeadKey(id).String(), Text: text, Effect: effect, Remedy: remedy})
	}
	if !s.head {
		if !s.damaged {
			say(Missing, "the segment's head is gone", "nothing can be written to the segment, and its newest messages cannot be read", restore)
		}
		return
	}
	switch {
	case s.slots != s.desc.Range:
		say(Inconsistent, "topic and segment disagree about its slots", "messages with some keys may lose their order", fault)
	case s.sealed != (s.desc.Sealed != 0) && (!s.sealed || l.topic(s.topic).State == record.TopicOpen):
		say(Inconsistent, "topic and segment disagree about whether it is sealed", "messages may be refused, or lose their order", fault)
	case s.desc.Sealed != 0 && len(s.desc.Successors) > 0 && !l.covered(s):
		say(Inconsistent, "the segments after it do not take all of its slots", "consumers may miss messages that came later", fault)
	}
	if s.small > maxSmall && !l.work[id] {
		l.report(&Finding{
			Kind: Inconsistent, Harmless: true, Topic: topic, Segment: id, Key: record.HeadPK(id), Text: "the compactor does not know that the segment has much to merge",
			Effect: "its messages take more requests to read", Remedy: "--repair tells the compactor", fix: l.note(id, s.topic),
		})
	}
	if s.paged < s.tailFirst {
		s.holes = append(s.holes, record.OffsetRange{Lo: s.paged, Hi: s.tailFirst})
	}
	for _, hole := range s.holes {
		hole.Lo, hole.Hi = max(hole.Lo, s.start), min(hole.Hi, s.tailFirst)
		if hole.Lo >= hole.Hi {
			continue
		}
		f := &Finding{Kind: Missing, Topic: topic, Text: "the record that lists these messages is gone", Effect: unreadable, Remedy: restore}
		if s.damaged {
			f.Kind, f.Text = Corrupt, "the record that lists these messages is damaged"
		}
		f.of(id, hole.Lo, hole.Hi)
		l.report(f)
	}
}

func (l *look) judgeCursor(c *cursor) {
	sub, seg := l.subs[c.sub], l.segments[c.seg]
	if sub == nil || seg == nil || !seg.head || c.next <= seg.next || l.ending(sub.Topic) {
		return
	}
	l.report(&Finding{
		Kind: Inconsistent, Topic: l.topic(sub.Topic).name, Subscription: sub.Name, Segment: c.seg, Key: record.CursorKey(c.sub, c.seg).String(),
		Text:   fmt.Sprintf("the subscription is at message %d, and the segment ends at %d", c.next, seg.next),
		Effect: "the subscription will skip messages that come next", Remedy: "seek the subscription: spillway subscription seek",
	})
}

// judgePart looks for what is left of things that are gone.
func (l *look) judgePart(p *part) {
	f := &Finding{Kind: Unreferenced, Harmless: true, Segment: p.seg, Key: p.pk, Effect: roomOnly, Remedy: byCompactor}
	seg := l.segments[p.seg]
	switch {
	case p.sub != "":
		if l.removals[string(p.sub)] || seg != nil && (l.ending(seg.topic) || l.subs[p.sub] != nil) {
			return
		}
		f.Text, f.fix = "records are left of a subscription that is gone", l.clear(p.pk)
	case p.seg != "" && seg != nil && (seg.desc != nil || seg.head && p.pk != record.HeadPK(p.seg)):
		return // it is judged by itself
	case p.seg != "":
		f.Text, f.fix = "records are left of a segment that is gone", l.clear(p.pk)
		if seg != nil && seg.next > seg.start {
			f.Kind, f.Harmless, f.Text, f.fix = Missing, false, "no topic has this segment", nil
			f.Effect, f.Remedy = "its messages cannot be read", restore
			f.of(p.seg, seg.start, seg.next)
		} else if seg != nil && seg.pages > 0 {
			f.fix = l.adopt(p.seg)
		}
	default:
		if t := l.topics[p.topic]; l.ending(p.topic) || t != nil && (t.there || t.name != "") {
			return
		}
		f.Text, f.fix = "records are left of a topic that is gone", l.removing(p.topic)
	}
	l.report(f)
}
