package sim

import (
	"context"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// LargeGroups is the value of Options.Often that forms groups with more producers than one head update can check. Such a
// group takes several appends, and its segment is split or merged before or between them.
const LargeGroups = "large-groups"

// largeGroupProducers is enough for a group of three appends.
const largeGroupProducers = 2*record.MaxAppendMembers + 12

// largeGroups is the state of the workload's large bursts.
type largeGroups struct {
	producers []*producer
	// key is the key of most messages of the current burst, so that they meet in one segment.
	key []byte
	// partlyAppended holds the groups that have appended some of their messages for a segment, but not all.
	partlyAppended map[groupInSegment]bool
}

// groupInSegment identifies a group by the label of the op that commits it.
type groupInSegment struct {
	label   string
	segment queue.SegmentID
}

func largeGroupActions() []action {
	return []action{{"large-burst", 8, false, (*workload).largeBurst}}
}

// addLargeGroupProducers adds the producers to the first topic, and removes its delays and its limits on splits and merges.
func (l *workload) addLargeGroupProducers() {
	t := l.topics[0]
	t.config = topics.Config{MinSegments: 1, Retention: t.config.Retention}
	l.large = &largeGroups{partlyAppended: make(map[groupInSegment]bool)}
	for i := range largeGroupProducers {
		l.large.producers = append(l.large.producers, &producer{
			id: fmt.Sprintf("l%d", i), topic: t, idempotency: bySequence, inLargeGroups: true, last: make(map[string]queue.MessageID),
		})
	}
}

// makeLargeGroupMember reduces a call to one small message, which always joins a group.
func (l *workload) makeLargeGroupMember(c *produceCall) {
	key := l.large.key
	if l.w.rng.IntN(16) == 0 {
		key = l.drawKey()
	}
	c.form, c.messages = asMessages, []produce.Message{{Key: key, Body: fmt.Appendf(nil, "m%d.0|", c.number)}}
}

func (l *workload) drawKey() []byte { return []byte{byte('a' + l.w.rng.IntN(6))} }

// largeBurst sends the requests of many producers to one process, and usually splits or merges their segment meanwhile.
// A random schedule would almost never let that many requests wait together, so it chooses the order of the first store
// requests. Faults are injected into them as usual.
func (l *workload) largeBurst() bool {
	w := l.w
	first := w.opCount + 1
	l.pinned, l.large.key = l.instance(), l.drawKey()
	const minimum = record.MaxAppendMembers + 12
	for _, p := range l.large.producers[:minimum+w.rng.IntN(largeGroupProducers-minimum+1)] {
		l.produceAs(p)
		w.quiesce()
	}
	l.pinned = nil
	// The first write stays in flight, so the other requests finish their reads and then queue up behind it.
	w.serveWhile(first, func(r *request) bool { return !r.write })

	switch w.rng.IntN(6) {
	case 0: // the segment stays as it is
	case 1: // the scheduler decides
		l.splitOrMergeAt(l.large.key)
	case 2, 3: // before the group's first append
		l.splitOrMergeNow(l.large.key)
	default: // between two appends of the group
		before := len(l.large.partlyAppended)
		w.serveWhile(first, func(*request) bool { return len(l.large.partlyAppended) == before })
		l.splitOrMergeNow(l.large.key)
	}
	return true
}

// serveWhile handles the requests of the ops from number first on, for as long as one of them is accepted.
func (w *world) serveWhile(first int, accept func(*request) bool) {
	for w.quiesce(); w.result.Finding == nil; w.quiesce() {
		all := w.requests()
		i := slices.IndexFunc(all, func(r *request) bool { return r.label >= opLabel(first) && accept(r) })
		if i < 0 {
			return
		}
		w.handle(all[i])
	}
}

// splitOrMergeNow is like splitOrMergeAt, but handles the requests of that op before all others.
func (l *workload) splitOrMergeNow(key []byte) {
	first := l.w.opCount + 1
	l.splitOrMergeAt(key)
	l.w.serveWhile(first, func(*request) bool { return true })
}

// splitOrMergeAt starts a split or a merge of the first topic's segment that owns a key.
func (l *workload) splitOrMergeAt(key []byte) {
	topic := l.topics[0].name
	open := l.openSegments(topic)
	i := slices.IndexFunc(open, func(s *record.Segment) bool { return s.Range.Contains(queue.SlotOf(key)) })
	switch {
	case i < 0:
	case len(open) > 1 && l.w.rng.IntN(3) > 0:
		i = min(i, len(open)-2)
		req := scale.MergeRequest{Topic: topic, Segments: []queue.SegmentID{open[i].ID, open[i+1].ID}}
		l.changeManually(fmt.Sprintf("merge %s %v", topic, req.Segments), func(ctx context.Context, s *scale.Service) (scale.Change, error) {
			return s.Merge(ctx, req)
		})
	default:
		req := scale.SplitRequest{Topic: topic, Segment: open[i].ID}
		l.changeManually(fmt.Sprintf("split %s %s", topic, req.Segment), func(ctx context.Context, s *scale.Service) (scale.Change, error) {
			return s.Split(ctx, req)
		})
	}
}

// countLargeGroup counts the situations that an append of a large group has met. sealedBy is "split" or "merge" if the
// append was rejected for that reason.
func (w *world) countLargeGroup(r *request, appended bool, sealedBy string) {
	if w.load.large == nil {
		return
	}
	group := groupInSegment{r.label, r.append.Segment}
	continued, overflows := w.load.large.partlyAppended[group], w.overflows(r.append)
	switch {
	case sealedBy != "" && continued:
		w.count("large groups interrupted by a " + sealedBy)
	case sealedBy != "" && overflows:
		w.count("large groups rejected after a " + sealedBy)
	case appended && continued && overflows:
		w.count("large groups with three appends")
	case appended && continued:
		w.count("large groups appended")
	case appended && overflows:
		w.load.large.partlyAppended[group] = true
	}
}

// overflows reports whether an append has the maximum number of members, and its batch has another message for the segment.
func (w *world) overflows(a *record.Append) bool {
	if len(a.Members) < record.MaxAppendMembers {
		return false
	}
	next := a.Refs[len(a.Refs)-1]
	next.First, next.Count = next.First+next.Count, 1
	msgs, seg := w.appendedMessages(a, &next), w.model.segments[a.Segment]
	return len(msgs) == 1 && seg != nil && msgs[0].key != "" && seg.Range.Contains(queue.SlotOf([]byte(msgs[0].key)))
}
