package cursorgroup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file lets a dispatcher append to its destinations outside a transaction, and still exactly once:
//
//  1. Announce lists the appends as pending in the position, under a new producer sequence.
//  2. The dispatcher appends under that sequence, which each destination's head accepts at most once.
//  3. Resolve determines the outcomes, and Advance or Change stores them.
//
// Any process can take step 3, and must before it changes the group. It aborts the appends that have not arrived, so the
// dispatcher may stop or stall anywhere.

// HasPending reports whether the group has appends that are not known to have succeeded.
func (g *Group) HasPending() bool { return len(g.position.Pending) > 0 }

// Advanced returns when a dispatcher last wrote the position.
func (g *Group) Advanced() queue.Millis { return g.position.Advanced }

// NextSequence returns the sequence for the next call of Announce. It is at least the current time, so that it keeps
// increasing after a repair has replaced the position.
func (g *Group) NextSequence(now queue.Millis) record.Sequence {
	return record.Sequence{ID: record.GroupProducer(g.position.Segment), Number: max(g.position.Sequence+1, uint64(now))}
}

// Announce is like Advance, but the members with pending appends keep their offsets. Their appends may be sent once the op
// has succeeded, under g.NextSequence(now).
func (s *Store) Announce(g *Group, through queue.SubscriptionID, end queue.Offset, now queue.Millis, pending []record.PendingAppend) (meta.Put, *Group) {
	if len(pending) == 0 {
		return s.Advance(g, through, end, now)
	}
	if through == AllMembers {
		through = g.Members()[len(g.Members())-1]
	}
	position := *g.position
	position.Through, position.End, position.Advanced = through, end, now
	position.Sequence, position.Pending = g.NextSequence(now).Number, pending
	return s.replace(g, &position, g.members)
}

// Outcome is the final result of a pending append. Unless Stored is set, the append will never take effect.
type Outcome struct {
	Stored bool
	Offset queue.Offset
}

// Resolve returns a snapshot in which only the failed appends are still pending. It does not write the group. known has the
// outcomes that the caller has seen. The other appends are looked up, and aborted if they have not arrived.
func (s *Store) Resolve(ctx context.Context, g *Group, known map[queue.SubscriptionID]Outcome) (*Group, error) {
	if g.resolved || !g.HasPending() {
		return g, nil
	}
	pending := g.position.Pending
	outcomes, err := parallel.Map(pending, func(p record.PendingAppend) (_ Outcome, err error) {
		outcome, ok := known[p.Member]
		if !ok {
			if outcome, err = s.abort(ctx, g.position, p.Segment); err != nil {
				return Outcome{}, err
			}
		}
		return outcome, s.putDedupOutcome(ctx, g.position.DedupOutcome(p), outcome)
	})
	if err != nil {
		return nil, err
	}
	position := *g.position
	position.Pending = nil
	for i, outcome := range outcomes {
		if !outcome.Stored {
			position.Pending = append(position.Pending, pending[i])
		}
	}
	return &Group{position: &position, version: g.version, members: g.members, resolved: true}, nil
}

// abort sets a sequence barrier in a destination segment, unless the pending append has arrived there. If the position is
// outdated, the outcome may be wrong, but then the caller can no longer change the group.
func (s *Store) abort(ctx context.Context, position *record.GroupPosition, segment queue.SegmentID) (Outcome, error) {
	sequence := position.Producer()
	for range maxAttempts {
		head, last, err := s.readProducer(ctx, segment, sequence.ID)
		switch {
		case isLost(err): // the member gets the messages again, so that none is skipped
			return Outcome{}, nil
		case err != nil:
			return Outcome{}, err
		case last.Sequence == sequence.Number && last.Count > 0:
			return Outcome{Stored: true, Offset: last.First}, nil
		case last.Sequence >= sequence.Number, head.Sealed:
			return Outcome{}, nil
		}
		_, err = s.Store.Apply(ctx, record.Append{
			Segment: segment, Epoch: head.Epoch, FenceEpoch: head.FenceEpoch, At: position.Advanced, Producer: &sequence, SeenFrom: &head.Next,
		})
		if _, changed := meta.AsConditionFailed(err); !changed && !queue.Is(err, queue.KindOutcomeUnknown) {
			return Outcome{}, err
		}
	}
	return Outcome{}, contentionError(position.Segment)
}

// readProducer returns a segment's head, and the producer's last commit to that segment if there is one.
func (s *Store) readProducer(ctx context.Context, segment queue.SegmentID, id string) (*record.Head, record.ProducerState, error) {
	head, _, err := meta.Fetch[*record.Head](ctx, s.Store, record.HeadKey(segment))
	if err != nil {
		return nil, record.ProducerState{}, err
	}
	last, inHead := head.Producers.Get(id)
	if inHead || !head.ProducersEvicted {
		return head, last, nil
	}
	evicted, _, err := meta.Fetch[*record.ProducerRecord](ctx, s.Store, record.ProducerKey(segment, id))
	switch {
	case isLost(err):
		return head, last, nil
	case err != nil:
		return nil, last, err
	}
	return head, evicted.ProducerState, nil
}

// putDedupOutcome completes and stores rec, unless it is nil or stored already. That must precede the group's next append,
// because a head remembers only the last sequence of a producer.
func (s *Store) putDedupOutcome(ctx context.Context, rec *record.DedupOutcome, outcome Outcome) error {
	if rec == nil {
		return nil
	}
	rec.Stored, rec.Offset = outcome.Stored, outcome.Offset
	err := meta.Commit(ctx, s.Store, meta.Put{Record: rec, If: meta.Absent(), Version: meta.NewVersion(s.ids)})
	if meta.IsConditionFailed(err, meta.ReasonExists) || isContentDamaged(err) {
		return nil
	}
	return err
}
