package delay

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Promote moves messages of a topic that are due at now into its segments, in order of visible time, and wakes those
// who wait for messages of the topic. What has expired is removed instead. It ends when it has promoted want messages or a
// few more, and leaves the rest to the background (PromoteRemaining) or, where there is none, to later calls. next is the
// visible time of the first message that still waits, 0 if none does: when to promote again. It is not after now if more
// may be due. promoted counts messages. It is exact unless answers were lost or others promote too: then it may miss some,
// or count theirs, and calls of one process that were served together all get the count.
//
// A topic that is not delayed, and was not lately, costs no store call. Where nothing is due it costs
// one query of a few records; what is due costs further queries and one transaction for each chunk.
//
// Errors: Throttled, Unavailable and Conflict say that something due may still wait, and that the
// next call goes on from there; NotFound that the topic was deleted; Corrupt that an entry cannot be
// promoted, and was passed over.
func (s *Service) Promote(ctx context.Context, m *topics.Map, now queue.Millis, want int) (promoted int, next queue.Millis, err error) {
	if !m.Topic.NeedsPromotion(now) {
		return 0, 0, nil
	}
	promoted, next, err = s.together(ctx, m, now, slice{messages: want})
	if err == nil && next == 0 {
		err = s.closeIfDone(ctx, m)
	}
	if isDue(next, now) {
		select {
		case s.left <- m:
		default: // there is no background, or it is about to look
		}
	}
	return promoted, next, err
}

// slice is what a run promotes: as many messages as are due, until it is enough.
type slice struct {
	messages int
	// full: an earlier run has left more, so the first look is a full one.
	full bool
}

// isDue reports whether next, as a promotion at now gave it, says that more may be due.
func isDue(next, now queue.Millis) bool { return next != 0 && next <= now }

// promotion is one run over a topic's index.
type promotion struct {
	service *Service
	m       *topics.Map
	slice   slice
	outcome
	// bad collects errors of entries that were passed over.
	bad []error
}

// errAgain asks for the index to be read anew.
var errAgain = errors.New("read the index again")

func (p *promotion) run(ctx context.Context) error {
	from, looks, again := "", 0, 0
	for {
		if p.m.Topic.Closed() { // what is still there came too late, and was not acknowledged
			return nil
		}
		if p.now < p.m.Topic.PurgingUntil {
			p.next = p.now.Add(purgeRest)
			return nil
		}
		l, err := p.look(ctx, from, from == "" && !p.slice.full)
		if err != nil {
			return err
		}
		before := p.promoted
		switch err := p.entries(ctx, l.due); {
		case errors.Is(err, errAgain):
			// From the same place: what is done is gone from there.
			if again++; p.promoted > before {
				again = 0
			}
			if again > maxTries {
				return tooBusy("promote", p.m.Name, err)
			}
			if err := p.service.pause(ctx, again); err != nil {
				return err
			}
			continue
		case err != nil:
			return errors.Join(append(p.bad, err)...)
		}
		if len(l.due) > 0 { // else the entries there are damaged, and stay
			looks++
		}
		if !isDue(l.next, p.now) || looks > 0 && p.promoted >= p.slice.messages || looks == maxLooks {
			p.next = l.next
			return errors.Join(p.bad...)
		}
		from = l.end
	}
}

// look is what was read of the index: entries that are due, up to end; next is as in Promote.
type look struct {
	due  []*waiting
	end  string
	next queue.Millis
}

// look reads entries that are due. A short look reads a few at first, as mostly none is due, and goes on if all are: so
// one transaction takes them all.
func (p *promotion) look(ctx context.Context, from string, short bool) (look, error) {
	l := look{end: from}
	q := meta.Range{From: from, To: record.DelayedEnd, Limit: firstLook}
	for {
		if !short {
			q.Limit = max(1, fullLook/max(1, p.m.Topic.DelayShards))
		}
		page, err := record.QueryDelayed(ctx, p.service.Meta, p.m.ID(), p.m.Topic.DelayShards, q)
		if err != nil {
			return l, err
		}
		due, next := p.split(page.Items)
		l.due = append(l.due, due...)
		if next != 0 || !page.More {
			l.next = next
			return l, nil
		}
		q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
		if !short {
			l.end, l.next = q.From, p.now
			return l, nil
		}
		short = false
	}
}

// split parts what is due or purged from what waits; items are in order of visible time.
func (p *promotion) split(items []meta.Item) (due []*waiting, next queue.Millis) {
	for _, item := range items {
		d, ok := item.Record.(*record.Delayed)
		if !ok {
			p.bad = append(p.bad, corrupt(item.Record.Key(), "a record of another kind is in the index"))
			continue
		}
		if d.Visible > p.now && !p.m.Topic.Purged(d) {
			if len(d.Removed) >= len(d.Slots) {
				continue // emptied: nobody waits for it
			}
			return due, d.Visible
		}
		if len(d.Slots) != int(d.Ref.Count) {
			p.bad = append(p.bad, corrupt(d.Key(), "the entry has not one slot for each message"))
			continue
		}
		due = append(due, &waiting{entry: d, version: item.Version})
	}
	return due, 0
}

func corrupt(key meta.Key, message string) error {
	return &queue.Error{Op: "promote", Subject: key.String(), Kind: queue.KindCorrupt, Message: message}
}

// entries promotes what is due, chunk by chunk.
func (p *promotion) entries(ctx context.Context, due []*waiting) error {
	tries := 0
	for len(due) > 0 {
		if len(p.m.Open) == 0 {
			return &queue.Error{Op: "promote", Subject: p.m.Name, Kind: queue.KindSealed, Message: "the topic has no open segment"}
		}
		c := p.plan(due)
		if tries == 0 {
			c.roll(ctx, p.service.Log)
		}
		results, err := p.service.Meta.Transact(ctx, c.ops)
		if err == nil {
			due = p.succeeded(ctx, c, results, due)
			tries = 0
			continue
		}
		if tries++; tries > maxTries {
			return tooBusy("promote", p.m.Name, err)
		}
		if due, err = p.failed(ctx, c, due, err); err != nil {
			return err
		}
		if tries > 1 {
			if err := p.service.pause(ctx, tries-2); err != nil {
				return err
			}
		}
	}
	return nil
}

// succeeded takes note of a chunk's success and gives what is left.
func (p *promotion) succeeded(ctx context.Context, c *chunk, results []meta.Result, due []*waiting) []*waiting {
	p.count(c)
	p.service.Log.AfterAppend(ctx, results)
	for i := range results {
		if head, ok := results[i].Item.Record.(*record.Head); ok {
			p.service.Topics.ObserveCommit(ctx, p.m, head, results[i].Offset, false)
		}
	}
	due = due[c.entries:]
	if c.rest != nil {
		due = append([]*waiting{c.rest}, due...)
	}
	return due
}

func (p *promotion) count(c *chunk) {
	p.promoted += c.messages
	if c.messages > 0 {
		p.service.Hub.Signal(p.m.ID())
	}
}

// failed finds out why a chunk was not promoted, and puts in order what is in the way. It gives what
// to go on with, or an error that ends the run.
func (p *promotion) failed(ctx context.Context, c *chunk, due []*waiting, err error) ([]*waiting, error) {
	if r, ok := meta.AsConditionFailed(err); ok {
		return p.refused(ctx, c, due, r)
	}
	switch queue.KindOf(err) {
	case queue.KindOutcomeUnknown:
		// All or nothing, so the first entry tells. It may also be gone by another's work, with
		// the chunk's other entries still there: the index is read again in any case.
		first := due[0]
		item, gerr := p.service.Meta.Get(ctx, first.entry.Key())
		switch {
		case queue.Is(gerr, queue.KindNotFound), gerr == nil && c.rest != nil && item.Version == c.rest.version:
			p.count(c)
		case gerr != nil:
			return nil, gerr
		}
		return nil, errAgain
	case queue.KindThrottled, queue.KindUnavailable, queue.KindConflict:
		return due, nil
	default:
		return nil, err
	}
}

func (p *promotion) refused(ctx context.Context, c *chunk, due []*waiting, r *meta.ConditionFailed) ([]*waiting, error) {
	if r.Index < c.marks {
		// An editor, a canceller or another promoter was faster; or the store's client repeated
		// our own transaction. Where that was a promotion, our waiters want to know.
		switch {
		case r.Current == nil:
			p.service.Hub.Signal(p.m.ID())
		case c.rest != nil && r.Current.Version == c.rest.version:
			p.count(c)
		}
		return nil, errAgain
	}
	switch r.Reason {
	case meta.ReasonTrim, meta.ReasonExists: // others append, too
		return due, nil
	case meta.ReasonTailFull:
		if h, ok := r.Current.Record.(*record.Head); ok {
			if err := p.service.Log.Roll(ctx, h); err != nil && !queue.Retryable(err) {
				return nil, err
			}
		}
		return due, nil
	case meta.ReasonSealed, meta.ReasonEpoch, meta.ReasonFenceEpoch, meta.ReasonAbsent:
		m, err := p.service.Topics.Refresh(ctx, p.m)
		if err != nil {
			return nil, err
		}
		if p.m = m; m.Topic.Closed() {
			return nil, errAgain
		}
		return due, nil
	default:
		return nil, r
	}
}
