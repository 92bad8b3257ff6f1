package produce

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A call is barred if its topic is sealed, or its token is not the topic's. It then stores nothing, but a guarded one still
// answers for what an earlier try has stored (docs/internals/decisions/0038).

// barred is why the call may not write, by its map; nil if it may.
func (c *call) barred() error { return c.topic.CheckWriter("produce", c.token) }

// open finds the topic of a call. A cached map is no reason to refuse a token or a segment.
func (s *Service) open(ctx context.Context, o *order) (*topics.Map, error) {
	m, err := s.Topics.Open(ctx, o.name)
	if err == nil && (queue.Is(m.CheckWriter("produce", o.token), queue.KindFenced) || !allOpen(m, o.expected)) {
		return s.Topics.Reload(ctx, o.name)
	}
	return m, err
}

// ended reports whether err says that the call's topic is sealed or deleted.
func ended(err error) bool {
	return err != nil && (queue.Is(err, queue.KindSealed) || queue.CodeOf(err) == queue.CodeTopicNotFound)
}

// take carries a call out. If its topic has ended and its link leads to another by now, it goes there; or, if a part of it was
// stored before the end, the rest fails in a way that asks for a retry.
func (s *Service) take(ctx context.Context, o order, plan func(*call) error) (Result, error) {
	m, err := s.open(ctx, &o)
	if err != nil {
		return Result{}, err
	}
	if err := cmp.Or(validateGuard(o.Idempotency), o.validate()); err != nil {
		return Result{}, err
	}
	for range maxRoutes {
		answer, err := s.takeAt(ctx, m, o, plan)
		if !ended(err) && !slices.ContainsFunc(answer.Runs, func(r Run) bool { return ended(r.Err) }) {
			return answer, err
		}
		next, rerr := s.Topics.Reload(ctx, o.name)
		switch {
		case ended(rerr), rerr == nil && (next.ID() == m.ID() || next.Via == "" && m.Topic.State == record.TopicOpen):
			return answer, err
		case err == nil:
			for i := range answer.Runs {
				if ended(answer.Runs[i].Err) {
					answer.Runs[i].Err = cmp.Or(rerr, repointed(o.name))
				}
			}
			return answer, nil
		case rerr != nil:
			return Result{}, rerr
		}
		m = next
	}
	return Result{}, repointed(o.name)
}

func repointed(link string) error {
	return &queue.Error{Op: "produce", Subject: link, Kind: queue.KindUnavailable, Message: "the link was re-pointed during the call"}
}

// turnAway refuses a barred call that cannot have been tried before, ahead of any write.
func (c *call) turnAway(ctx context.Context) error {
	barred := c.barred()
	if barred == nil || c.ProducerID != "" {
		return nil
	}
	if c.IdempotencyKey != "" {
		if _, err := c.Meta.Get(ctx, record.AttemptKey(c.topic.ID(), token("k-", c.IdempotencyKey))); !queue.Is(err, queue.KindNotFound) {
			return err
		}
	}
	return barred
}

// recall answers a barred, guarded call by what earlier tries have stored.
func (c *call) recall(ctx context.Context, plan func(*call) error) error {
	g := c.guard
	if g.attempt == nil && (c.topic.Topic.EverDelayed() || c.times.DedupWindow > 0) {
		if _, err := c.readAttempt(ctx); err != nil {
			return c.orBarred(err)
		}
	}
	if err := plan(c); err != nil {
		return err
	}
	if c.dedups {
		return c.deduplicate(ctx, plan)
	}
	now, later := c.destinations()
	if c.delayed = len(later) > 0; c.delayed {
		p := progress{Of: len(later), Digest: c.digest(later)}
		if g.attempt == nil || len(g.attempt.Delayed) == 0 || !p.goOn(g.attempt.Delayed, later) {
			p.Put = 0
		}
		if err := c.recallEntries(ctx, later, p.Put); err != nil {
			return err
		}
	}
	c.commit(ctx, now)
	return nil
}

// orBarred is err, unless the call is barred and err is only about its sequence.
func (c *call) orBarred(err error) error {
	if queue.Is(err, queue.KindConflict) {
		return cmp.Or(c.barred(), err)
	}
	return err
}

// recallEntries answers for the delayed parts of a barred call, of which earlier tries have put so many. They may have come too
// late for a seal, and their try may have stopped before it found that out.
func (c *call) recallEntries(ctx context.Context, parts []part, put int) error {
	if c.refuse(parts[put:], c.barred()); put == 0 {
		return nil
	}
	c.entries(parts, 0, put) // for the ids
	if held, err := c.Topics.KeepDraining(ctx, c.topic); held || err != nil {
		return err
	}
	for n, p := range parts[:put] {
		switch waits, err := c.stillWaits(ctx, p.records()[0].visible, c.entryID(n)); {
		case waits:
			c.refuse(parts[n:n+1], c.barred())
		case err != nil:
			return err
		}
	}
	return nil
}

// stillWaits reports whether an entry has messages in the delayed index.
func (c *call) stillWaits(ctx context.Context, visible queue.Millis, id queue.EntryID) (bool, error) {
	d, _, err := record.FetchDelayed(ctx, c.Meta, c.topic.ID(), visible, id)
	if queue.Is(err, queue.KindNotFound) {
		return false, nil
	}
	return err == nil && len(d.Removed) < len(d.Slots), err
}

// stillOpen is nil if what is in the delayed index by now has come before the end of any seal or fence. Mostly the age of the
// map tells, and it costs nothing.
func (c *call) stillOpen(ctx context.Context) error {
	if !c.topic.Leased(c.Clock()) {
		if err := c.reroute(ctx); err != nil {
			return err
		}
	}
	return c.barred()
}

// confirm is nil if entries that were put just now have come in time. Otherwise it empties them, if they are all that the call
// has put and nobody has touched them; their bytes are swept as orphans. Those of a guarded call stay, as another try may have
// been answered with them: its retry finds out what becomes of them (recallEntries).
func (c *call) confirm(ctx context.Context, entries []meta.Op, all bool) error {
	cause := c.stillOpen(ctx)
	if cause == nil {
		return nil
	}
	if all && c.guard == nil && (c.barred() != nil || ended(cause)) && c.withdraw(ctx, entries) == nil {
		return cause
	}
	return c.perhapsLate(cause)
}

// perhapsLate is the answer for entries that stay. It is no refusal, as they may have been promoted and delivered.
func (c *call) perhapsLate(cause error) error {
	return &queue.Error{
		Op: "produce", Subject: c.topic.Name, Kind: queue.KindOutcomeUnknown, Err: cause,
		Message: "the delayed messages were stored, but perhaps after the topic was sealed, fenced or deleted",
	}
}

func (c *call) withdraw(ctx context.Context, entries []meta.Op) error {
	ops := make([]meta.Op, len(entries))
	for i, op := range entries {
		put, _ := op.(meta.Put)
		d, _ := put.Record.(*record.Delayed)
		empty := *d
		for n := range d.Ref.Count {
			empty.Removed = append(empty.Removed, n)
		}
		ops[i] = meta.Put{Record: &empty, If: meta.At(put.Version), Version: meta.NewVersion(c.IDs)}
	}
	_, err := c.Meta.Transact(ctx, ops)
	return err
}

// turnedAway is the error of a call of which nothing was taken, because it is barred or the topic of its link is deleted.
func (c *call) turnedAway() (why error) {
	for i := range c.results {
		switch err := c.results[i].err; {
		case err == nil, queue.Retryable(err):
			return nil
		case queue.Is(err, queue.KindSealed), queue.Is(err, queue.KindFenced), ended(err) && c.topic.Via != "":
			why = err
		}
	}
	return why
}
