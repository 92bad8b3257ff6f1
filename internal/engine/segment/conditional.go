package segment

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// AppendIf makes all commits or none, if each segment in next is open and ends at that offset. The commits go to different
// segments, all of which are in next. The condition no longer holds once the request has taken effect, so it can be sent any
// number of times; a refusal counts only if the commits are not found in their segments.
//
// Errors: as Append; a *meta.ConditionFailed with ReasonNext if a segment ends elsewhere, and nothing was appended.
func (l *Log) AppendIf(ctx context.Context, commits []Commit, next map[queue.SegmentID]queue.Offset) ([]Committed, error) {
	c := &conditional{log: l, next: next}
	others := maps.Clone(next)
	for _, commit := range commits {
		t := l.newTry(commit)
		t.from = next[commit.Segment.ID]
		t.op.Next = &t.from
		c.tries = append(c.tries, t)
		delete(others, commit.Segment.ID)
	}
	for _, id := range slices.Sorted(maps.Keys(others)) {
		c.checks = append(c.checks, record.CheckNext{Segment: id, Next: next[id]})
	}
	for n := 0; ; n++ {
		done, again, err := c.once(ctx)
		_, refused := meta.AsConditionFailed(err)
		switch {
		case !again:
			return done, queue.Unsure(err, c.unknown)
		case n < maxTries+len(commits) && (refused || l.pause(ctx, n) == nil): // each head may refuse once
			continue
		case refused:
			err = l.fail(commits[0], queue.KindThrottled, "too much contention on the segment", nil)
		}
		return nil, queue.Unsure(err, c.unknown)
	}
}

// conditional is an AppendIf under way.
type conditional struct {
	log    *Log
	next   map[queue.SegmentID]queue.Offset
	tries  []*try
	checks []meta.Op
	// unknown: a request of ours may have taken effect, or still may.
	unknown bool
}

// once makes one attempt. again asks for another; then err says why.
func (c *conditional) once(ctx context.Context) (done []Committed, again bool, err error) {
	results, err := c.send(ctx)
	r, refused := meta.AsConditionFailed(err)
	switch {
	case err == nil:
		for i, t := range c.tries {
			results[i].Offset = t.from
			done = append(done, t.appended(ctx, results[i]))
		}
		return done, false, nil
	case queue.Is(err, queue.KindOutcomeUnknown):
		c.unknown = true
		return nil, true, err
	case refused:
		return c.refused(ctx, r)
	case queue.Is(err, queue.KindTooLarge):
		for _, t := range c.tries {
			_, rolled, _ := t.makeRoom(ctx, err)
			again = again || rolled
		}
		return nil, again, err
	}
	return nil, queue.Is(err, queue.KindUnavailable) || queue.Is(err, queue.KindThrottled), err
}

func (c *conditional) send(ctx context.Context) ([]meta.Result, error) {
	if len(c.next) == 1 {
		res, err := c.log.meta.Apply(ctx, c.tries[0].op)
		return []meta.Result{res}, err
	}
	ops := make([]meta.Op, 0, len(c.next))
	for _, t := range c.tries {
		ops = append(ops, t.op)
	}
	return c.log.meta.Transact(ctx, append(ops, c.checks...))
}

func (c *conditional) refused(ctx context.Context, r *meta.ConditionFailed) (done []Committed, again bool, err error) {
	switch r.Reason {
	case meta.ReasonAbsent:
		return nil, false, r
	case meta.ReasonTailFull, meta.ReasonLate, meta.ReasonUnseen, meta.ReasonProducerEvicted, meta.ReasonMarkers:
		if _, again, err := c.tries[r.Index].refused(ctx, r); again || err != nil {
			return nil, again, err
		}
	default:
	}
	if done, err = c.find(ctx, r); err != nil || done != nil {
		return done, false, err
	}
	// A segment that has not reached the offset may still do so before the lost request arrives. Of one that was truncated
	// above it nobody knows what was there.
	head := headIn(r)
	if next := c.next[head.Segment]; c.unknown && (r.Reason == meta.ReasonNext && head.Next < next || head.Start > next) {
		return nil, false, c.log.fail(c.tries[0].commit, queue.KindOutcomeUnknown, "the store did not say whether it appended", nil)
	}
	if r.Reason == meta.ReasonSequence || r.Reason == meta.ReasonDuplicate {
		return nil, false, c.partly()
	}
	return nil, false, r
}

// find looks for the commits after a refusal; nil if the first one is not there.
func (c *conditional) find(ctx context.Context, r *meta.ConditionFailed) (all []Committed, _ error) {
	for i, t := range c.tries {
		var head *record.Head
		if i == r.Index {
			head = headIn(r)
		}
		t.unknown = c.unknown
		switch done, found, err := t.look(ctx, head); {
		case err != nil:
			return nil, queue.Unsure(err, true) // the refusal may be of a second copy, which the store's client sent
		case found:
			all = append(all, done)
		case i == 0:
			return nil, nil
		default:
			return nil, c.partly()
		}
	}
	return all, nil
}

// partly is the error if only some segments know the commits: so it was another call that made them.
func (c *conditional) partly() error {
	return &queue.Error{
		Op: "append", Subject: string(c.tries[0].op.Segment), Kind: queue.KindConflict, Code: queue.CodeSequenceOutOfOrder,
		Field: "producer.sequence", Message: "the sequence was used for other messages before",
	}
}
