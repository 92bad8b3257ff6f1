package sim

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// stream is what the model knows of a topic.
type stream struct {
	*record.Topic
	parent queue.TopicID
	// views are its segments, predecessors first.
	views []*view
	// fences are the hashes of its tokens, by epoch. fenced is the latest epoch that a client was answered; sealed the same for a seal.
	fences         []string
	fenced         uint64
	sealed, hasSub bool
	// acked are the messages that a client has tried to acknowledge.
	acked map[queue.MessageID]bool
	// cut is where the segments of its parent ended for it.
	cut []history.Stream
}

// view is a segment as one topic has it.
type view struct {
	*record.Segment
	log        *segmentLog
	start, end queue.Offset
}

func (t *stream) live() bool { return t != nil && t.State != record.TopicDeleting }

func (t *stream) view(id queue.SegmentID) *view {
	if i := slices.IndexFunc(t.views, func(v *view) bool { return v.ID == id }); i >= 0 {
		return t.views[i]
	}
	return nil
}

// aged reports whether a message may be gone by the topic's own retention.
func (s *streams) aged(t *stream, msg *logged) bool {
	return t.Config.Retention.Age > 0 && msg.visible.Add(t.Config.Retention.Age-maxSkew) <= s.w.clients.now()
}

// entry is the record of a name; empty if there is none.
func (s *streams) entry(name string) *record.Name {
	if rec, _, err := meta.Fetch[*record.Name](s.w.background(), s.w.truth, record.NameKey(name)); err == nil {
		return rec
	}
	return &record.Name{}
}

// records calls do for the records of one type among changes. Either of before and after may be nil.
func records[T meta.Record](all []change, do func(before, after T)) {
	for _, c := range all {
		before, was := c.before.(T)
		if after, is := c.after.(T); (was || is) && c.before != c.after {
			do(before, after)
		}
	}
}

// changed takes over what one request changed, and judges it.
func (s *streams) changed(all []change) {
	c := cmp.Or(s.byLabel[s.w.model.cause.label], &streamCall{})
	records(all, func(before, after *record.Topic) { s.topicChanged(c, before, after) })
	records(all, func(before, f *record.Fork) {
		if before == nil && f.Depth == s.byID[f.Topic].Depth {
			s.forked(c, f)
		}
	})
	records(all, func(before, seg *record.Segment) {
		if before == nil {
			t, log := s.byID[seg.Topic], s.w.model.log(seg.ID)
			log.topic, s.w.model.segments[seg.ID] = seg.Topic, seg
			t.views = append(t.views, &view{Segment: seg, log: log})
		}
	})
	records(all, s.headChanged)
	records(all, func(before, after *record.Name) {
		if link := cmp.Or(after, before); link.IsLink() && c.kind != "rename" {
			s.land(c, s.byID[link.Target])
		}
	})
	records(all, func(_, sub *record.Subscription) {
		if sub != nil {
			s.bySub[sub.ID], s.byID[sub.Topic].hasSub = s.byID[sub.Topic], true
		}
	})
	records(all, func(_, cursor *record.Cursor) {
		for id := range cmp.Or(cursor, &record.Cursor{}).Claims {
			s.byClaim[id] = s.bySub[cursor.Subscription]
		}
	})
	records(all, s.entryChanged)
	if slices.ContainsFunc(all, func(c change) bool { return c.key.PK == record.NamespacePK }) || c.kind == "delete-topic" {
		s.follow()
	}
	for _, t := range s.all {
		if t.live() {
			s.starts(c, t)
		}
	}
}

// follow notes where the names lead now.
func (s *streams) follow() {
	for _, spec := range s.topics {
		e := s.entry(spec.name)
		if e.IsLink() && !s.byID[e.Target].live() {
			e = s.entry(e.Link)
		}
		t := s.byID[cmp.Or(e.Topic, e.Target)]
		if !t.live() {
			t = nil
		}
		if t != s.leads[spec.name] {
			s.leads[spec.name], s.moved[spec.name] = t, s.clock.Now()
		}
	}
}

func (s *streams) land(c *streamCall, t *stream) {
	if c.changed != nil {
		s.w.find("once", "%s (%s) takes effect a second time", c.op.label, c.op.what)
	}
	c.changed, c.landed, c.epoch = t, s.clock.Now(), t.FenceEpoch
}

func (s *streams) topicChanged(c *streamCall, before, after *record.Topic) {
	if after == nil {
		return
	}
	if before == nil {
		t := &stream{Topic: after, fences: []string{""}, acked: make(map[queue.MessageID]bool)}
		s.all, s.byID[t.ID] = append(s.all, t), t
		s.land(c, t)
		return
	}
	t := s.byID[after.ID]
	if after.Epoch < before.Epoch || after.FenceEpoch < before.FenceEpoch || before.State != record.TopicOpen && after.State != before.State && after.State != record.TopicDeleting {
		s.w.find("topic", "%s goes back from %+v to %+v", t.ID, *before, *after)
	}
	if t.Topic = after; after.FenceEpoch > before.FenceEpoch {
		t.fences = append(t.fences, after.FencingTokenHash)
	}
	if after.State != before.State || after.FenceEpoch != before.FenceEpoch || c.kind == "rename" || c.kind == "truncate" {
		s.land(c, t)
	}
}

// forked fixes what a fork has for good: a prefix of each key, and no more or less than was asked for.
func (s *streams) forked(c *streamCall, f *record.Fork) {
	t, parent := s.byID[f.Topic], s.byID[f.Parent]
	t.parent = f.Parent
	cutOff := make(map[string]bool)
	for _, v := range parent.views {
		own := *v
		own.end = min(v.end, f.End.At(v.ID, v.Epoch).Offset)
		own.start = min(v.start, own.end)
		t.views, t.cut = append(t.views, &own), append(t.cut, history.Stream{Segment: v.ID, Hi: own.end})
		s.note(history.Span{Call: c.Call, Return: c.landed}, history.Appended, t.ID, history.Stream{Segment: v.ID, Hi: own.end})
		for off := v.start; off < v.end; off++ {
			msg := &v.log.msgs[off]
			if off < own.end && cutOff[msg.key] && msg.key != "" {
				s.w.find("fork", "%s has %s, and not all of its key before it", t.ID, msg.uid)
			}
			if c.at.Kind == topics.StartCut && (off < own.end) != (off < s.reach(parent, c.at, v)) {
				s.w.find("fork", "%s ends at %s-%d, and was to end at %v", t.ID, v.ID, own.end, c.at.Cut)
			}
			cutOff[msg.key] = off >= own.end
		}
	}
}

// reach is where a position is in a segment now. It is the latest, or a cut of one segment, which stands for its ancestors, too.
func (s *streams) reach(t *stream, at topics.Start, v *view) queue.Offset {
	if off, named := at.Cut[v.ID]; named {
		return off
	}
	ancestors := make(map[queue.SegmentID]bool)
	for _, later := range slices.Backward(t.views) {
		if _, named := at.Cut[later.ID]; named || ancestors[later.ID] {
			for _, id := range later.Predecessors {
				ancestors[id] = true
			}
		}
	}
	if at.Kind == topics.StartLatest || ancestors[v.ID] {
		return v.end
	}
	return 0
}

// starts holds that a topic's start only rises, and only by its own truncation or retention.
func (s *streams) starts(c *streamCall, t *stream) {
	for _, v := range t.views {
		start := min(v.end, max(v.log.start, t.Start.At(v.ID, v.Epoch).Offset))
		if start < v.start {
			s.w.find("start", "the start of %s in %s falls from %d to %d", t.ID, v.ID, v.start, start)
		}
		for off := v.start; off < start; off++ {
			switch {
			case c.kind == "truncate" && c.changed == t && off < s.reach(t, c.at, v):
			case s.aged(t, &v.log.msgs[off]):
				s.meet(&streamCall{kind: "retention", about: t})
			default:
				s.w.find("dropped", "%s loses %s-%d, neither by its truncation nor by its retention", t.ID, v.ID, off)
			}
		}
		v.start = start
	}
}

func (s *streams) headChanged(before, after *record.Head) {
	if before == nil {
		return
	}
	log := s.w.model.log(before.Segment)
	if after == nil {
		log.start, log.removed = before.Next, true
		return
	}
	log.start = after.Start
	t := s.byID[log.topic]
	for v := t.view(log.id); v.end < after.Next; {
		msgs, what := s.w.model.read(s.refAt(after, v.end))
		if what != "" {
			s.w.find("durable", "%s-%d: %s", log.id, v.end, what)
			return
		}
		for _, msg := range msgs {
			s.placed(t, msg.uid, queue.MessageID{Segment: log.id, Offset: v.end}, before)
			log.msgs, v.end = append(log.msgs, msg), v.end+1
		}
	}
}

// refAt is the ref that was appended at an offset just now.
func (s *streams) refAt(h *record.Head, off queue.Offset) *record.Ref {
	at, refs := h.TailFirst, h.Tail
	if off < at {
		page := s.w.model.paged(h.Segment, off)
		at, refs = page.First, page.Refs
	}
	for ; at < off; refs = refs[1:] {
		at += queue.Offset(refs[0].Count)
	}
	return &refs[0]
}

// entryChanged notes in which topic delayed messages wait.
func (s *streams) entryChanged(before, after *record.Delayed) {
	if before != nil {
		return
	}
	msgs, _ := s.w.model.read(&after.Ref) // promotion reads them again
	for _, msg := range msgs {
		s.written[msg.uid].entries[after.ID] = s.byID[after.Topic]
	}
}
