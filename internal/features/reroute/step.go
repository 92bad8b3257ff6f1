package reroute

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// MaxMessages limits the messages that one Step moves.
	MaxMessages = move.MaxMessages
	// maxExamined limits the messages that one Step examines, and the leaves that it looks up.
	maxExamined = 256
	// maxContinued limits the messages of one Step that continue a job. Each can take five ops, and the rest is for the step itself.
	maxContinued = meta.MaxTransactOps / 6
)

// Request asks to move messages that a subscription could claim to other topics. Redrives use it.
type Request struct {
	Topic        *catalog.Map
	Subscription *record.Subscription
	Segment      *record.Segment
	// Range is the offsets to examine, and Limit the most messages to move, 1 to MaxMessages.
	Range record.OffsetRange
	Limit int
	// Indexed must be set if Route needs keys or the producers' headers, which are read from batch indexes.
	Indexed bool
	// DryRun plans a step that will not be committed. Planning then writes nothing, and Limit may exceed MaxMessages.
	DryRun bool
	// Route is called for each message, in offset order. If it returns the zero Destination the message stays, and no
	// delivery is counted.
	Route func(context.Context, *Candidate) (Destination, error)
}

// Destination is where a message goes. Topic must not be the message's own. Subscription is the only subscription that
// receives it there, or empty for all.
type Destination struct {
	Topic        *catalog.Map
	Subscription string
	// Continues is as in move.Message.
	Continues *move.FailedJob
	// Discard, instead of a Topic, finishes the message without appending it anywhere.
	Discard bool
}

// Candidate is a message that a Step could move.
type Candidate struct {
	Visible queue.Millis
	// Labels are the headers of the message's ref, which include those of a dead letter.
	Labels batch.Headers
	// Key and Headers are set if the request is Indexed and the message is not Unreadable. Headers includes Labels.
	Key        []byte
	Headers    batch.Headers
	Unreadable bool

	step *Step
	msg  *move.Message
}

// Run returns the location of the message. Its size is the average of its ref.
func (c *Candidate) Run() logview.Run {
	loc, offset := c.msg.Loc, c.msg.Offset
	return logview.Run{
		Segment: c.step.view.ID, Loc: loc, OffsetRange: record.OffsetRange{Lo: offset, Hi: offset + 1}, Bytes: loc.Ref.Bytes / int64(loc.Ref.Count),
	}
}

// HeadersAt returns the headers that the message would have at a destination, as the filters there would see them. It
// reads the index of the message's batch; readable is false if that is missing or damaged.
func (c *Candidate) HeadersAt(ctx context.Context, to Destination) (_ batch.Headers, readable bool, _ error) {
	t, msg := c.step, *c.msg
	entries, err := t.view.IndexEntries(ctx, msg.Loc, record.OffsetRange{Lo: msg.Offset, Hi: msg.Offset + 1})
	if entries == nil {
		return nil, false, err
	}
	msg.Redriven, msg.TargetSubscription, msg.Continues = true, to.Subscription, to.Continues
	labels := msg.RefHeaders(move.Source{Map: t.req.Topic, Subscription: t.req.Subscription, Segment: t.req.Segment}, t.view.Now)
	return entries[0].Headers.Merge(labels.Map()), true, nil
}

// Step is one transaction that appends messages to other topics and marks them as done in one cursor record. It
// takes no claim, so nothing is left to expire if its process stops.
type Step struct {
	// Next is where the following step begins. End is true if the range has no more messages. If the cursor has
	// too many unreached ranges, a step may only work towards the range, and Next is then below it.
	Next queue.Offset
	End  bool
	// SegmentEnd is the offset after the segment's last message.
	SegmentEnd queue.Offset
	// Moved counts the messages that it moves or discards, and Busy those that it skips because they are in flight or waiting for a
	// retry.
	Moved, Busy int

	s    *Service
	req  Request
	view *logview.View
	// cur is the record that update changes.
	cur                 *record.Cursor
	update              record.ClaimUpdate
	byTopic             []*topicMessages
	examined, continued int
	// gradual is set if the cursor has no capacity for more unreached ranges. The step then starts at the first
	// unreached message, and the messages that stay count as blocked, so that splits move them to chains.
	gradual bool
	// spent has the moved messages, if they are dead letters that can then be freed.
	spent []queue.Offset
	// full is set once the step has reached one of its limits.
	full bool
}

// topicMessages are the messages that go to one topic.
type topicMessages struct {
	to   *catalog.Map
	msgs []move.Message
}

// Plan selects the first messages of a range to move. Errors: Route's; the stores'.
func (s *Service) Plan(ctx context.Context, req Request) (*Step, error) {
	t := &Step{s: s, req: req, view: s.Views.NewView(req.Topic, req.Segment, s.Clock.Millis()).ForSubscription(req.Subscription)}
	if err := t.readFirstRecord(ctx); err != nil {
		return nil, err
	}
	t.SegmentEnd = t.view.Head.Next
	from, end := req.Range.Lo, min(req.Range.Hi, t.SegmentEnd)
	if req.Subscription.TracksKeys() && from < end && !req.DryRun {
		newRanges := min(req.Limit, int(end-from)) // each message that moves may add one
		t.gradual = len(cursors.UnreachedRetries(t.cur))+newRanges > cursors.MaxUnreachedRanges
		if t.gradual {
			from = min(from, cursors.FirstUnreached(t.cur)) // the messages before the range are not routed
		}
	}
	t.Next = max(from, t.view.Start, req.Subscription.StartOffset(req.Segment, t.view.Head))
	upTo, err := t.chooseRecord(ctx, end)
	if err == nil {
		err = t.scanRecord(ctx, upTo)
	}
	t.End = t.Next >= end
	return t, err
}

// readFirstRecord reads the cursor's first record and the head. It splits the record as a claim would, because the
// messages that stay make it grow.
func (t *Step) readFirstRecord(ctx context.Context) (err error) {
	sub, seg := t.req.Subscription, t.req.Segment
	if t.cur, err = t.s.Cursors.Read(ctx, record.CursorKey(sub.ID, seg.ID)); err != nil {
		return err
	}
	if err := t.view.LoadHead(ctx); err != nil {
		return err
	}
	if t.cur == nil {
		t.cur = cursors.Initial(sub, seg, t.view.Head)
		t.update.Create = t.cur
		return nil
	}
	if t.req.DryRun {
		return nil
	}
	now := t.view.Now
	for range 2 { // one round moves fewer keys than a step may leave behind
		t.cur, now, err = t.s.Cursors.SplitFirstRecord(ctx, sub, t.view, t.cur, now, cursors.SplitOptions{})
		if err != nil {
			return err
		}
	}
	return nil
}

// chooseRecord advances t.Next past messages that are done, and sets t.cur to the record that has all unfinished
// messages from there up to upTo.
func (t *Step) chooseRecord(ctx context.Context, end queue.Offset) (upTo queue.Offset, _ error) {
	g := cursors.LeafSearch{Map: t.req.Topic, Subscription: t.req.Subscription, Segment: t.req.Segment}
	leafEnd := t.cur.Leaves.End
	for lookups := 0; t.Next < min(end, leafEnd); lookups++ {
		if !t.cur.IsDone(t.Next) {
			return nextDone(t.cur, t.Next, end), nil
		}
		if lookups == maxExamined {
			return t.Next, nil
		}
		leaf, covered, err := t.s.Cursors.FindLeaf(ctx, g, record.OffsetRange{Lo: t.Next, Hi: leafEnd}, t.cur.Leaves)
		switch {
		case err != nil:
			return 0, err
		case leaf != nil && !g.Subscription.TracksKeys():
			t.cur = leaf
			return min(covered[0].Hi, end), nil
		case leaf != nil && !leaf.IsDone(t.Next):
			t.cur = leaf
			return nextDone(leaf, t.Next, min(leaf.LeafRange().Hi, end)), nil
		}
		t.Next = covered[0].Hi
	}
	return end, nil
}

// nextDone returns the first offset after from that cur marks as done, or end. That message may still be unfinished in
// another key's leaf.
func nextDone(cur *record.Cursor, from, end queue.Offset) queue.Offset {
	return rangeset.Subtract([]record.OffsetRange{{Lo: from, Hi: end}}, cur.Done)[0].Hi
}

// scanRecord routes the claimable messages of t.cur from t.Next up to upTo, until the step is full, and builds the
// update.
func (t *Step) scanRecord(ctx context.Context, upTo queue.Offset) error {
	cur, u, from := t.cur, &t.update, t.Next
	u.Subscription, u.Segment, u.Leaf, u.From, u.To = cur.Subscription, cur.Segment, cur.Leaf, cur.Next, cur.Next
	u.Wake = t.req.Subscription.WakeScope(t.req.Topic.Topic)
	newMessages := &cursors.Selection{}
	ranges := []cursors.SourceRange{{OffsetRange: record.OffsetRange{Lo: cur.Next, Hi: upTo}, Selection: newMessages}}
	selections := []*cursors.Selection{newMessages}
	notBusy := cursors.DoneIn(cur)
	due, _ := cursors.DueEntries(t.req.Subscription, cur, t.view.Now)
	for i := range due {
		sel := &cursors.Selection{Due: &due[i]}
		selections, notBusy = append(selections, sel), append(notBusy, due[i].Ranges...)
		for _, r := range due[i].Ranges {
			ranges = append(ranges, cursors.SourceRange{OffsetRange: r, Selection: sel})
		}
	}
	slices.SortFunc(ranges, func(a, b cursors.SourceRange) int { return cmp.Compare(a.Lo, b.Lo) })
	for _, r := range ranges {
		if clipped := (record.OffsetRange{Lo: max(r.Lo, from), Hi: min(r.Hi, upTo)}); clipped.Lo < clipped.Hi && !t.full {
			if err := t.routeRange(ctx, r.Selection, clipped); err != nil {
				return err
			}
		}
	}
	if !t.full {
		t.Next = max(from, upTo)
	}
	t.Busy = rangeset.Len(rangeset.Subtract([]record.OffsetRange{{Lo: from, Hi: min(t.Next, cur.Next)}}, rangeset.Union(notBusy)))
	for _, sel := range selections {
		if len(sel.Runs)+len(sel.Discarded) > 0 {
			sel.AddTo(u)
		}
	}
	if t.req.Subscription.TracksKeys() && cur.Leaf == "" {
		cursors.MarkUnreached(u)
		if t.gradual {
			cursors.MarkReached(u, cur, t.Next)
		}
	}
	u.AddRetries, u.Done = cursors.MergeRetries(u.AddRetries), rangeset.Union(u.Done)
	return nil
}

// routeRange routes the messages of r, adds those that move to sel, and advances t.Next past the last one that it
// handled.
func (t *Step) routeRange(ctx context.Context, sel *cursors.Selection, r record.OffsetRange) (err error) {
	found := &cursors.Selection{Limit: maxExamined - t.examined}
	sc := cursors.NewScanner(t.view, t.view.Now, cursors.Budget{MessagesLeft: found.Limit})
	sc.Filter = t.req.Subscription.Filter.Headers
	if t.Next, err = sc.ScanRange(ctx, found, r); err != nil {
		return err
	}
	sel.Discarded = append(sel.Discarded, found.Discarded...)
	msgs := move.Selected(found, 0, "")
	for i, msg := range msgs {
		if t.Moved == t.req.Limit || t.continued >= maxContinued || t.leavesBlock(msg.Offset) {
			t.Next = msg.Offset
			break
		}
		t.examined++
		if t.req.Indexed && i%parallel.Limit == 0 {
			t.prefetch(ctx, msgs[i:min(i+parallel.Limit, len(msgs))])
		}
		to, err := t.route(ctx, &msg)
		if err != nil {
			return err
		}
		if to.Topic != nil || to.Discard {
			moved := record.OffsetRange{Lo: msg.Offset, Hi: msg.Offset + 1}
			sel.Runs, t.update.Done = append(sel.Runs, logview.Run{OffsetRange: moved}), append(t.update.Done, moved)
			t.Moved++
			if t.marksSpent() {
				t.spent = append(t.spent, msg.Offset)
			}
		}
		if to.Topic != nil {
			t.add(msg, to)
		}
	}
	t.full = t.Next < r.Hi
	return nil
}

// route asks the request's Route where a message goes.
func (t *Step) route(ctx context.Context, msg *move.Message) (Destination, error) {
	if msg.Offset < t.req.Range.Lo {
		return Destination{}, nil
	}
	ref := msg.Loc.Ref
	c := &Candidate{Visible: ref.VisibleAt(), Labels: ref.Headers, Key: ref.Key, Headers: ref.Headers, step: t, msg: msg}
	if t.req.Indexed && ref.Kind == record.RefBatch {
		index, loc, _, err := t.s.Views.ReadIndex(ctx, msg.Loc)
		if err != nil {
			return Destination{}, err
		}
		msg.Loc, c.Unreadable = loc, true
		if index != nil {
			for _, e := range index.EntriesOf(int(msg.BatchRecord()), 1) {
				c.Key, c.Headers, c.Unreadable = e.Key, e.Headers.Merge(c.Labels.Map()), false
			}
		}
	}
	return t.req.Route(ctx, c)
}

func (t *Step) add(msg move.Message, to Destination) {
	i := slices.IndexFunc(t.byTopic, func(group *topicMessages) bool { return group.to.ID() == to.Topic.ID() })
	if i < 0 {
		i, t.byTopic = len(t.byTopic), append(t.byTopic, &topicMessages{to: to.Topic})
	}
	if to.Continues != nil && !t.req.DryRun {
		t.continued++
		if i > 0 && len(t.byTopic[i].msgs) == 0 { // each further job queue needs an op of guardAgainstSeeks
			t.continued++
		}
	}
	msg.Redriven, msg.TargetSubscription, msg.Continues = true, to.Subscription, to.Continues
	t.byTopic[i].msgs = append(t.byTopic[i].msgs, msg)
}

// prefetch reads the messages' batch indexes into the cache, in parallel. It ignores errors, which recur when an index
// is needed.
func (t *Step) prefetch(ctx context.Context, msgs []move.Message) {
	var refs []*record.Ref
	for _, msg := range msgs {
		ref := msg.Loc.Ref
		sameBatch := func(other *record.Ref) bool { return ref.Object == other.Object && ref.Pos == other.Pos }
		if ref.Kind == record.RefBatch && !slices.ContainsFunc(refs, sameBatch) {
			refs = append(refs, ref)
		}
	}
	t.s.Log.Prefetch(ctx, refs)
	parallel.For(len(refs), func(i int) { _, _, _ = t.s.Log.Index(ctx, refs[i]) })
}

// Commit writes the step and at most one guard in one transaction. It makes one attempt. After any error, including an unknown
// outcome, the caller must plan again, and must learn whether this attempt took effect from the guard's record, or from that
// of a job that it continues.
func (t *Step) Commit(ctx context.Context, guard ...meta.Op) (err error) {
	s, u := t.s, t.update
	if u.From == u.To && len(u.Drop)+len(u.DropRetries) == 0 {
		if len(guard) > 0 {
			_, err = s.Meta.Apply(ctx, guard[0])
		}
		return err
	}
	from := move.Source{Map: t.req.Topic, Subscription: t.req.Subscription, Segment: t.req.Segment, Cursor: u.Target(), View: t.view}
	var appends, keepBytes, counts, notReplayed []meta.Op
	var msgs []move.Message
	for _, group := range t.byTopic {
		checks, err := s.guardAgainstSeeks(ctx, group.msgs)
		if err != nil {
			return err
		}
		notReplayed = append(notReplayed, checks...)
		t.prefetch(ctx, group.msgs)
		if err := s.Mover.KeepProgress(ctx, group.msgs); err != nil {
			return err
		}
		at := s.Clock.Millis()
		groupAppends, groupKeep, err := s.Mover.Ops(ctx, from, group.msgs, group.to, at)
		if err != nil {
			return err
		}
		guard = slices.Concat(guard, s.Mover.IndexRedrives(group.msgs, group.to, at))
		counts = append(counts, countRedrives(from, group.msgs, group.to)...)
		appends, keepBytes, msgs = append(appends, groupAppends...), append(keepBytes, groupKeep...), append(msgs, group.msgs...)
	}
	notCancelled, err := s.Mover.CancelGuards(ctx, from, msgs)
	if err != nil {
		return err
	}
	spent, err := t.markSpent(ctx)
	if err != nil {
		return err
	}
	commit := func(update []meta.Op) (meta.Result, error) {
		ops := slices.Concat(guard, update, appends, keepBytes, notCancelled, notReplayed, counts, spent)
		ops = append(ops, move.OwnershipChecks(msgs, ops)...)
		results, outcome, err := s.Log.Transact(ctx, ops)
		if err == nil {
			s.Log.LocateJobs(ctx, ops, results)
			s.Finished(from.Subscription, t.Moved, 0)
			return results[len(guard)], nil
		}
		if failed, _ := meta.AsConditionFailed(err); outcome == segment.Conflict && failed.Index >= len(guard)+len(update) {
			err = s.Mover.ForgetLocations(from, msgs, failed)
		}
		return meta.Result{}, err
	}
	return s.Cursors.Settle(ctx, from.Subscription, cursors.Settlement{Update: u, Read: t.cur, Commit: commit}).Err
}

// ErrNewRound means that a seek has moved a job queue since the caller read the subscription in a Destination's Continues.
var ErrNewRound = errors.New("a seek has moved the job queue")

// guardAgainstSeeks returns the op that fails a step if a seek moves the job queue to which msgs return. The replay would not know of the
// redrive, and run such a job beside it.
func (s *Service) guardAgainstSeeks(ctx context.Context, msgs []move.Message) ([]meta.Op, error) {
	var current *record.Subscription
	var check []meta.Op
	for i := range msgs {
		job := msgs[i].Continues
		if job == nil || !job.Subscription.JobQueue {
			continue
		}
		if current == nil {
			sub, version, err := meta.Fetch[*record.Subscription](ctx, s.Meta, job.Subscription.Key())
			if err != nil {
				return nil, err
			}
			current, check = sub, []meta.Op{meta.Check{Key: sub.Key(), If: meta.At(version), Kind: sub.Kind()}}
		}
		if current.Round.ID != job.Subscription.Round.ID {
			return nil, &queue.Error{Op: "redrive job", Subject: job.ID.String(), Kind: queue.KindUnavailable, Err: ErrNewRound}
		}
	}
	return check, nil
}
