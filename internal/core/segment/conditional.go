package segment

import (
	"context"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// AppendIf makes all commits or none, provided that each segment in next is open and ends at the given offset. The
// commits must go to different segments, all of which are in next. Once the write has taken effect its condition no
// longer holds, so it is safe to resend. A failed condition only counts if the commits are not found in their segments.
//
// Errors: as for Append; a *meta.ConditionFailed with ReasonNext if a segment ends elsewhere and nothing was appended.
func (l *Log) AppendIf(ctx context.Context, commits []Commit, next map[queue.SegmentID]queue.Offset) ([]Committed, error) {
	c := &conditionalAppend{log: l, next: next, barrier: l.meta.Barrier()}
	others := maps.Clone(next)
	for _, commit := range commits {
		call := l.newAppendCall(commit)
		call.from = next[commit.Segment.ID]
		call.op.Next = &call.from
		c.calls = append(c.calls, call)
		delete(others, commit.Segment.ID)
	}
	for _, id := range slices.Sorted(maps.Keys(others)) {
		c.checks = append(c.checks, record.CheckNext{Segment: id, Next: next[id]})
	}
	retry := l.newRetry(1 + maxAttempts + len(commits)) // each head may reject one attempt
	for {
		done, again, err := c.attempt(ctx)
		_, rejected := meta.AsConditionFailed(err)
		if rejected {
			retry.SkipWait()
		}
		switch {
		case !again, endsCommit(err, c.unknown):
			return done, queue.Unsure(err, c.unknown)
		case retry.Next(ctx):
			continue
		case rejected:
			err = l.appendError(commits[0], queue.KindThrottled, "too much contention on the segment", nil)
		}
		return nil, queue.Unsure(err, c.unknown)
	}
}

// conditionalAppend is the state of one AppendIf across its attempts.
type conditionalAppend struct {
	log     *Log
	next    map[queue.SegmentID]queue.Offset
	calls   []*appendCall
	checks  []meta.Op
	barrier meta.Barrier
	// unknown says that an earlier attempt may have taken effect, or still may.
	unknown bool
}

// attempt makes one attempt. If retry is true, another one should follow, and err is the reason.
func (c *conditionalAppend) attempt(ctx context.Context) (done []Committed, retry bool, err error) {
	results, err := c.send(ctx)
	r, rejected := meta.AsConditionFailed(err)
	switch {
	case err == nil:
		for i, call := range c.calls {
			results[i].Offset = call.from
			done = append(done, call.onSuccess(ctx, results[i], 0))
		}
		return done, false, nil
	case queue.Is(err, queue.KindOutcomeUnknown):
		c.unknown = true
		return nil, true, err
	case rejected:
		return c.onConditionFailed(ctx, r)
	case queue.Is(err, queue.KindTooLarge):
		retry, err = c.rollLargeHeads(ctx, err)
		return nil, retry, err
	}
	return nil, queue.Is(err, queue.KindUnavailable) || queue.Is(err, queue.KindThrottled), err
}

// rollLargeHeads rolls every head, because the store does not say which became too large. It returns cause, which blames the
// messages, only if all tails are empty already.
func (c *conditionalAppend) rollLargeHeads(ctx context.Context, cause error) (retry bool, _ error) {
	reason := cause
	for _, call := range c.calls {
		_, rolled, err := call.rollLargeHead(ctx, cause)
		retry = retry || rolled
		if !queue.Is(err, queue.KindTooLarge) {
			reason = err
		}
	}
	return retry, reason
}

func (c *conditionalAppend) send(ctx context.Context) ([]meta.Result, error) {
	if len(c.next) == 1 {
		res, err := c.log.meta.Apply(ctx, c.calls[0].op)
		return []meta.Result{res}, err
	}
	ops := make([]meta.Op, 0, len(c.next))
	for _, call := range c.calls {
		ops = append(ops, call.op)
	}
	return c.log.meta.Transact(ctx, append(ops, c.checks...))
}

func (c *conditionalAppend) onConditionFailed(ctx context.Context, r *meta.ConditionFailed) (done []Committed, retry bool, err error) {
	switch r.Reason {
	case meta.ReasonAbsent:
		return nil, false, r
	case meta.ReasonTailFull, meta.ReasonLate, meta.ReasonUnseen, meta.ReasonProducerEvicted, meta.ReasonMarkers:
		// Only an append fails for these reasons, and the appends precede the checks, so the index is that of a call.
		// If that call finds its commit, the search below looks for the others too.
		if _, retry, err := c.calls[r.Index].onConditionFailed(ctx, r); retry || err != nil {
			return nil, retry, err
		}
	default:
	}
	if done, err = c.findCommits(ctx, r); err != nil || done != nil {
		return done, false, err
	}
	// The outcome stays unknown in two cases. A segment that has not reached the offset may still reach it before the
	// lost write arrives. And a segment that was truncated above the offset no longer shows what was there.
	head := headIn(r)
	if next := c.next[head.Segment]; c.unknown && (r.Reason == meta.ReasonNext && head.Next < next || head.Start > next) {
		return nil, false, c.log.appendError(c.calls[0].commit, queue.KindOutcomeUnknown, "the store did not confirm the append", nil)
	}
	if r.Reason == meta.ReasonSequence || r.Reason == meta.ReasonDuplicate {
		return nil, false, c.errPartlyPresent()
	}
	return nil, false, r
}

// findCommits searches for the commits after a failed condition. It returns nil if the first one is not there.
func (c *conditionalAppend) findCommits(ctx context.Context, r *meta.ConditionFailed) (all []Committed, _ error) {
	for i, call := range c.calls {
		var head *record.Head
		if i == r.Index {
			head = headIn(r)
		}
		call.unknown = c.unknown
		switch done, found, err := call.findCommit(ctx, head); {
		case err != nil:
			return nil, queue.Unsure(err, true) // the condition may have failed because the commits are there
		case found:
			all = append(all, done)
		case i == 0:
			return nil, nil
		default:
			return nil, c.errPartlyPresent()
		}
	}
	if err := c.barrier.Wait(ctx); err != nil {
		return nil, err
	}
	return all, nil
}

// errPartlyPresent is the error if only some segments have the commits, which means that another request made them.
func (c *conditionalAppend) errPartlyPresent() error {
	return &queue.Error{
		Op: "append", Subject: string(c.calls[0].op.Segment), Kind: queue.KindConflict, Code: queue.CodeSequenceOutOfOrder,
		Field: "producer.sequence", Message: "the sequence was used for other messages before",
	}
}
