package sim

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Ops that split and merge segments, either manually or as the leader. Any number of leaders may run at once.

// drawScaling draws a topic's scaling policy, with targets low enough for the leader to act within a short run.
func (l *workload) drawScaling(c *topics.Config) {
	rng := l.w.rng
	if l.w.disabled("scaling") || rng.IntN(2) == 0 {
		return
	}
	c.TargetMessages = int64(1 + rng.IntN(3))
	if rng.IntN(2) == 0 {
		c.MaxSegments = c.MinSegments + rng.IntN(6)
	}
}

// openSegments returns the open segments of the named topic, sorted by slot range.
func (l *workload) openSegments(name string) []*record.Segment {
	return l.w.model.openSegments(l.topicID(name))
}

func (l *workload) split() bool { return l.splitIn(pick(l, l.topics)) }

func (l *workload) splitIn(t *topicSpec) bool {
	open := l.openSegments(t.name)
	if len(open) == 0 {
		return false
	}
	rng := l.w.rng
	seg := pick(l, open)
	req := scale.SplitRequest{Topic: t.name, Segment: seg.ID}
	switch n := int(seg.Range.Len()); {
	case n > 1 && rng.IntN(3) == 0:
		req.At = []queue.Slot{queue.Slot(seg.Range.Lo + 1 + uint32(rng.IntN(n-1)))}
	case rng.IntN(2) == 0:
		req.Into = 2 + rng.IntN(3)
	}
	what := fmt.Sprintf("split %s %s %v into %d at %v", t.name, seg.ID, seg.Range, req.Into, req.At)
	return l.changeManually(what, func(ctx context.Context, s *scale.Service) (scale.Change, error) { return s.Split(ctx, req) })
}

func (l *workload) merge() bool {
	t := pick(l, l.topics)
	open := l.openSegments(t.name)
	if len(open) < 2 {
		return false
	}
	rng := l.w.rng
	n := 2 + rng.IntN(min(len(open), 4)-1)
	i := rng.IntN(len(open) - n + 1)
	req := scale.MergeRequest{Topic: t.name}
	for _, seg := range open[i : i+n] {
		req.Segments = append(req.Segments, seg.ID)
	}
	what := fmt.Sprintf("merge %s %v", t.name, req.Segments)
	return l.changeManually(what, func(ctx context.Context, s *scale.Service) (scale.Change, error) { return s.Merge(ctx, req) })
}

// changeManually splits or merges as an operator would, and compares the response with the stores.
func (l *workload) changeManually(what string, do func(context.Context, *scale.Service) (scale.Change, error)) bool {
	var p scale.Change
	return l.call(what, func(ctx context.Context, s *system.System) (err error) {
		p, err = do(ctx, s.Scale)
		return err
	}, func(o *op) {
		if !o.ok() {
			return
		}
		o.summary = fmt.Sprintf("created %v of %v", p.Successors, p.Ranges)
		for i, id := range p.Successors {
			if seg := l.w.model.segments[id]; seg == nil || seg.Range != p.Ranges[i] {
				l.w.violation("change", "%s reports creating %s of %v, but did not", o.label, id, p.Ranges[i])
			}
		}
	})
}

// lead runs the leader once, on a random instance.
func (l *workload) lead() bool {
	var rep scale.Report
	return l.call("lead", func(ctx context.Context, s *system.System) (err error) {
		rep, err = s.Scale.Run(ctx)
		return err
	}, func(o *op) {
		if o.killed {
			return
		}
		o.summary += fmt.Sprintf(" %+v", rep)
		for what, n := range map[string]int{"leader splits": rep.Splits, "leader merges": rep.Merges, "leader finds hot": rep.Hot} {
			if n > 0 {
				l.w.result.Counts[what] += n
			}
		}
	})
}

// rescale changes a topic's scaling bounds, which the leader then enforces.
func (l *workload) rescale() bool {
	t := pick(l, l.topics)
	minimum := 1 + l.w.rng.IntN(3)
	maximum := minimum + l.w.rng.IntN(5)
	target := int64(1 + l.w.rng.IntN(5))
	patch := wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &minimum, MaxSegments: &maximum, TargetMessagesPerSecond: &target}}
	return l.call(fmt.Sprintf("rescale %s %d to %d, target %d", t.name, minimum, maximum, target), func(ctx context.Context, s *system.System) error {
		_, err := s.Topics.Update(ctx, t.name, patch)
		return err
	}, nil)
}

// checkScalingErrors checks that a call did not fail because of a concurrent split or merge.
func (l *workload) checkScalingErrors(o *op, err error) {
	if err == nil || o.killed || l.w.result.Counts["delete-topic"] > 0 {
		return
	}
	switch queue.KindOf(err) {
	case queue.KindSealed, queue.KindFenced:
	default:
		text := err.Error()
		if !strings.Contains(text, "change faster than the request can follow") && !strings.Contains(text, "segment map keeps changing") {
			return
		}
	}
	l.w.violation("failed by a split or merge", "%s (%s) fails with %v", o.label, o.description, err)
}

// follows reports whether b comes after a in the log of a slot. The successive owners of a slot have increasing epochs.
func (m *model) follows(b, a queue.MessageID) bool {
	before, after := m.segments[a.Segment], m.segments[b.Segment]
	if a.Segment == b.Segment || before == nil || after == nil {
		return a.Segment == b.Segment && b.Offset > a.Offset
	}
	return after.Epoch > before.Epoch
}

// mergeCooldown is longer than the time for which a new segment is protected from merging.
const mergeCooldown = 11 * time.Minute

// runLeader runs the leader until it has no work left. Faults have stopped by then.
func (w *world) runLeader() {
	const enough = 40
	for range enough {
		var rep scale.Report
		err := w.runOp("lead", func(ctx context.Context, s *system.System) (err error) {
			rep, err = s.Scale.Run(ctx)
			return err
		}, func(o *op) { o.summary += fmt.Sprintf(" %+v", rep) })
		if err != nil {
			w.violation("leader", "the leader fails after faults have stopped: %v", err)
		}
		if w.result.Finding != nil {
			return
		}
		// The run may have done nothing because another process's lease has not expired yet.
		left, err := w.rawMeta.Query(w.background(), meta.Range{PK: record.RebalancePK, Limit: 1})
		if err == nil && len(left.Items) == 0 {
			w.checkSegmentBounds()
			return
		}
		time.Sleep(mergeCooldown)
	}
	w.violation("leader", "the leader never runs out of work")
}

// checkSegmentBounds checks that the leader has brought every topic within its segment limits.
func (w *world) checkSegmentBounds() {
	for _, t := range w.load.topics {
		id := w.load.topicID(t.name)
		topic, _, err := meta.Fetch[*record.Topic](w.background(), w.rawMeta, record.TopicKey(id))
		if id == "" || err != nil || topic.State != record.TopicOpen {
			continue
		}
		minimum, maximum := bounds(topic)
		if n := len(w.model.openSegments(id)); n < minimum || n > maximum {
			w.violation("leader", "%s has %d segments at the end, want %d to %d", t.name, n, minimum, maximum)
		}
	}
}
