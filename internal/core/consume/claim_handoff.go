package consume

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file hands new messages directly to a sleeping long poll of the same process. The append and the poll's claim
// are one transaction, so they share one sync, and neither reads anything first.
//
// A poll that found nothing registers the heads and cursors that it read. The producer's goroutine plans a claim from
// those, or from the store's cache if the topic has changed since. It takes the poll out of the registry, and writes the
// transaction. These interleavings are possible:
//
//   - The poll wakes before it is taken. It removes itself, and the append is written alone.
//   - The poll wakes after it is taken. It waits for the outcome, even if it was canceled, so that it can revert the
//     claim.
//   - The head or the cursor has moved since the poll read it. The transaction is conditional on the Next of both, so it
//     has no effect. The append is then written alone, and its signal wakes the poll as usual.
//   - The response is lost. The producer and the poll each find out for themselves, as after a write of their own. A
//     transaction that arrives after the poll has given up leaves a claim that is reverted (revert.go).
//
// DynamoDB has no handoff, because it charges twice as much for a transaction.

const (
	// minHandoffIdle is how long a poll must have slept, and maxHandoffMessages the size of the largest append. Under load
	// a consumer is more efficient if it claims what several appends have accumulated.
	minHandoffIdle     = 100 * time.Microsecond
	maxHandoffMessages = cursors.MinFlood / 2
	// handoffPlanTimeout limits how long an append waits for reads that only the poll needs, such as those of its result topic.
	handoffPlanTimeout = 100 * time.Millisecond
)

// segmentEnd is a segment in which a pass found that its cursor had reached the head.
type segmentEnd struct {
	seg  *record.Segment
	head *record.Head
	cur  *record.Cursor
}

func (e segmentEnd) reached() bool {
	return e.cur != nil && e.head != nil && !e.head.Sealed && e.cur.Next == e.head.Next && e.cur.Leaves.End == 0
}

// idlePoll is a sleeping long poll that accepts a handoff.
type idlePoll struct {
	ctx context.Context //nolint:containedctx // of the sleeping request, whose scope applies to its names
	// last is the pass that found nothing. It no longer changes.
	last   *claimPass
	signal <-chan struct{}
	// since is when the request first slept. A signal that brings it no message does not restart that time.
	since time.Time
	// takenFor is the plan of the producer that has taken the poll. Handoffs.remove sets it.
	takenFor *plan
	// outcome receives one value after the poll has been taken.
	outcome chan handoff
	// wake ends the poll's sleep.
	wake func()
}

// outdated reports whether the topic has had a signal since the poll read its records.
func (poll *idlePoll) outdated() bool {
	select {
	case <-poll.signal:
		return true
	default:
		return false
	}
}

// handoff is the outcome of a transaction for a poll. plan is nil if it had no effect, and unknown is set if it may
// have had none.
type handoff struct {
	plan    *plan
	unknown bool
}

// Handoffs is the registry of idle polls, oldest first, through which producers append. It is safe for concurrent use.
type Handoffs struct {
	store meta.Store

	mu      sync.Mutex // guards byTopic
	byTopic map[queue.TopicID][]*idlePoll
}

func (r *Handoffs) add(p *idlePoll) {
	r.mu.Lock()
	defer r.mu.Unlock()
	topic := p.last.m.ID()
	r.byTopic[topic] = append(r.byTopic[topic], p)
}

// candidates returns the topic's oldest idle poll. That one needs cached records if it is outdated, so the oldest that is not
// outdated follows.
func (r *Handoffs) candidates(topic queue.TopicID) (polls []*idlePoll) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, poll := range r.byTopic[topic] {
		if !poll.outdated() {
			return append(polls, poll)
		}
		if i == 0 {
			polls = append(polls, poll)
		}
	}
	return polls
}

// remove reports whether p was still registered. Of the poll itself and any producers, only one gets true. A producer
// passes its plan, and the poll nil.
func (r *Handoffs) remove(p *idlePoll, takenFor *plan) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	topic := p.last.m.ID()
	polls := r.byTopic[topic]
	i := slices.Index(polls, p)
	switch {
	case i < 0:
		return false
	case len(polls) == 1:
		delete(r.byTopic, topic)
	default:
		r.byTopic[topic] = slices.Delete(polls, i, i+1)
	}
	p.takenFor = takenFor
	return true
}

// acceptsHandoff reports whether the pass can select new messages from their refs and keys alone.
func (c *claimPass) acceptsHandoff() bool {
	sub := c.sub
	if sub.Policy().Dispatched {
		return false // the dispatcher would take the claim for another dispatcher's, and not wait for it to expire
	}
	return !c.paused() && !sub.HasRateLimit() && len(sub.Filter.Headers) == 0 && c.req.selector == nil && !c.m.IsView()
}

// noteEnd remembers a segment's head and cursor for a handoff, because the pass may be about to sleep.
func (c *claimPass) noteEnd(turn *segmentTurn) {
	if turn.view == nil || c.openedEarly(turn.seg) {
		return
	}
	if end := (segmentEnd{turn.seg, turn.view.Head, turn.first}); end.reached() {
		c.ends = append(c.ends, end)
	}
}

// register offers a poll that is about to sleep to the topic's producers. It returns nil if the poll does not qualify.
func (r *Handoffs) register(ctx context.Context, last *claimPass, signal <-chan struct{}, since time.Time, wake func()) *idlePoll {
	if len(last.ends) == 0 || !last.acceptsHandoff() {
		return nil
	}
	p := &idlePoll{ctx: ctx, last: last, signal: signal, wake: wake, since: since, outcome: make(chan handoff, 1)}
	r.add(p)
	return p
}

// ApplyAppend is Meta.Apply for the first attempt of an append to a topic. If a long poll is waiting for the messages, its
// claim is written in the same transaction.
func (r *Handoffs) ApplyAppend(ctx context.Context, topic queue.TopicID, op record.Append) (meta.Result, error) {
	if len(r.candidates(topic)) > 0 {
		switch results, err := r.handOff(ctx, []meta.Op{op}, []queue.TopicID{topic}); {
		case err != nil:
			return meta.Result{}, err
		case results != nil:
			return results[0], nil
		}
	}
	return r.store.Apply(ctx, op)
}

// TransactAppends is like ApplyAppend for a transaction. topics has the topic of each op that is an append and may be handed
// off, and "" for the others.
func (r *Handoffs) TransactAppends(ctx context.Context, ops []meta.Op, topics []queue.TopicID) ([]meta.Result, error) {
	if results, err := r.handOff(ctx, ops, topics); results != nil || err != nil {
		return results, err
	}
	return r.store.Transact(ctx, ops)
}

// takenPoll is a poll that waits for the outcome of a transaction, with its claim of the messages that the op at index appends.
type takenPoll struct {
	*idlePoll
	plan  *plan
	op    record.Append
	index int
}

// take plans a claim for each append that has an idle poll, and takes those polls out of the registry.
func (r *Handoffs) take(ops []meta.Op, topics []queue.TopicID) (taken []takenPoll) {
	for i, topic := range topics {
		op, isAppend := ops[i].(record.Append)
		if !isAppend {
			continue
		}
		for _, poll := range r.candidates(topic) {
			p := poll.planHandoff(&op)
			if p == nil {
				continue
			}
			if removed := r.remove(poll, p); removed {
				taken = append(taken, takenPoll{poll, p, op, i})
				break
			}
		}
	}
	return taken
}

// handOff writes ops and the claims of long polls in one transaction, and returns the results of ops. It returns neither
// results nor an error if it has written nothing.
func (r *Handoffs) handOff(ctx context.Context, ops []meta.Op, topics []queue.TopicID) ([]meta.Result, error) {
	taken := r.take(ops, topics)
	if len(taken) == 0 {
		return nil, nil
	}
	all := append(make([]meta.Op, 0, len(ops)+len(taken)), ops...)
	for _, poll := range taken {
		poll.op.Next = &poll.plan.update.From
		all[poll.index] = poll.op
		all = append(all, poll.plan.update)
	}
	results, err := r.store.Transact(ctx, all)
	unknown := queue.Is(err, queue.KindOutcomeUnknown) || queue.Is(err, queue.KindCanceled)
	if err != nil && !unknown {
		for _, poll := range taken {
			poll.outcome <- handoff{}
		}
		return nil, nil
	}
	for _, poll := range taken {
		poll.outcome <- handoff{poll.plan, unknown}
		poll.wake()
	}
	if err != nil {
		return nil, err
	}
	return results[:len(ops)], nil
}

// planHandoff plans a poll's claim of the messages that op is about to append. It returns nil unless that is simple.
func (poll *idlePoll) planHandoff(op *record.Append) *plan {
	s := poll.last.s
	last, count := poll.last, record.CountOf(op.Refs)
	i := slices.IndexFunc(last.ends, func(end segmentEnd) bool { return end.seg.ID == op.Segment })
	if i < 0 || count == 0 || count > maxHandoffMessages || s.Clock().Sub(poll.since) < minHandoffIdle || poll.ctx.Err() != nil {
		return nil
	}
	end := last.ends[i]
	if poll.outdated() {
		end.cur, end.head = last.cachedRecords(op.Segment)
	}
	if !end.reached() {
		return nil
	}
	if op.Next != nil && *op.Next != end.head.Next {
		return nil // the handoff would replace the producer's own condition
	}
	ctx, cancel := context.WithTimeout(poll.ctx, handoffPlanTimeout)
	defer cancel()
	// The subscription may have been changed, or paused by another process, while the poll slept.
	m, sub, err := s.Views.OpenToConsume(ctx, last.req.topic, last.req.subscription)
	if err != nil || sub.ID != last.sub.ID || sub.TracksKeys() != last.sub.TracksKeys() {
		return nil
	}
	pass := s.newClaimPass(&last.req, m, sub, nil)
	if due, _ := cursors.DueEntries(sub, end.cur, pass.now); len(due) > 0 || !pass.acceptsHandoff() {
		return nil
	}
	if mayDeliver := pass.checkResultTopic(ctx); !mayDeliver { // that topic may have filled up meanwhile
		return nil
	}
	bytesLeft := pass.BytesLeft
	for i := range op.Refs {
		bytesLeft -= op.Refs[i].Bytes
		if bytesLeft < 0 || op.Refs[i].PartlyExpired(pass.now) || sub.TracksKeys() && !s.Log.IsCached(&op.Refs[i]) {
			return nil // the plan would read the index of a batch that is not stored yet
		}
	}

	turn := &segmentTurn{seg: end.seg, first: end.cur, view: s.Views.NewView(m, end.seg, pass.now).ForSubscription(sub)}
	turn.view.AssumeAppend(end.head, op.Refs)
	p, err := pass.plan(ctx, turn.attemptOnFirstRecord(), end.cur, pass.MessagesLeft)
	if err != nil || len(p.claims) == 0 || len(p.update.Done) > 0 {
		return nil
	}
	p.stampLastClaim(pass.now)
	pass.claimsOnlyAppended = !slices.ContainsFunc(p.claims, func(pc plannedClaim) bool { return pc.Claim.Parts[0].Lo < end.head.Next })
	return p
}

// collect ends a poll's registration. If a producer has claimed messages for it, it returns a pass that holds that
// claim, and otherwise nil. poll may be nil.
func (r *Handoffs) collect(ctx context.Context, poll *idlePoll) *claimPass {
	if poll == nil || r.remove(poll, nil) {
		return nil
	}
	var h handoff
	select {
	case h = <-poll.outcome:
	case <-ctx.Done():
		select {
		case h = <-poll.outcome:
		case <-time.After(cleanupTimeout): // the store does not respond
			keylock.Yield(ctx)
			poll.takenFor.revertUnconfirmed(ctx, poll.takenFor.claims)
		}
	}
	keylock.Yield(ctx)
	if h.plan == nil {
		return nil
	}
	if h.unknown {
		if _, written, _ := h.plan.resolveUnknownWrite(ctx, nil, h.plan.claims); !written {
			return nil
		}
	}
	h.plan.pass.accept(h.plan)
	h.plan.pass.noteDue(poll.last.nextDue)
	return h.plan.pass
}
