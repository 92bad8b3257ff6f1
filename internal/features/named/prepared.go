package named

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Change replaces or cancels the message whose name is Message.DedupID.
type Change struct {
	// Message is the new message. Its DeliverAt and Published apply as in produce.Service.PrepareRequest.
	Message produce.Message
	// Cancel says that there is no new message, so Message only gives the name and, in a job queue, its key. It changes nothing if no
	// message with the name is waiting.
	Cancel bool
}

// Prepared has replacements and cancellations that are committed in one transaction with the ops of its caller. It is not safe
// for concurrent use.
type Prepared struct {
	service *Service
	topic   *catalog.Map
	changes []change
	// messages are the new messages, or nil if all changes are cancellations.
	messages *produce.Prepared
}

// change is a Change with the state of its name.
type change struct {
	*state
	// replacement is nil for a cancellation.
	replacement *produce.Replacement
}

// Prepare prepares what Replace and Cancel do, for changes with distinct names.
//
// Errors: as for Replace. If it or Commit returns TooLarge or Invalid for several changes, prepare fewer of them.
func (s *Service) Prepare(ctx context.Context, m *catalog.Map, changes ...Change) (p *Prepared, _ error) {
	for i := range changes {
		if err := validateName(changes[i].Message.DedupID); err != nil {
			return nil, err
		}
	}
	err := meta.Retry(ctx, s.IDs, m.Name, maxAttempts, func() error {
		items, err := meta.GetEach(ctx, s.Meta, changes, func(c Change) meta.Key {
			return record.DedupKey(m.ID(), hashOf(m, c.Message.DedupID, keyOf(m, &c.Message)))
		})
		if err != nil {
			return err
		}
		read := make([]change, len(changes))
		for i := range changes {
			read[i].state = newState(m, changes[i].Message.DedupID, items[i])
			read[i].key = keyOf(m, &changes[i].Message)
			if err := s.findOthers(ctx, read[i].state); err != nil {
				return err
			}
			if !changes[i].Cancel {
				read[i].replacement = &produce.Replacement{Message: changes[i].Message}
			}
		}
		p, err = s.prepare(ctx, m, read...)
		return err
	})
	return p, err
}

// prepare locates the waiting messages one after another, as delay.Service.RemovalOps requires of messages that share an entry.
func (s *Service) prepare(ctx context.Context, m *catalog.Map, changes ...change) (_ *Prepared, err error) {
	var replacements []*produce.Replacement
	for _, c := range changes {
		if c.replacement == nil {
			err = s.prepareCancel(ctx, c.state)
		} else {
			err = s.prepareReplace(ctx, c.state, c.replacement)
			replacements = append(replacements, c.replacement)
		}
		if err != nil {
			return nil, err
		}
	}
	p := &Prepared{service: s, topic: m, changes: changes}
	if len(replacements) > 0 {
		if p.messages, err = s.Produce.PrepareReplacement(ctx, m, replacements...); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// Validate returns the error with which a topic rejects msg as a replacement, whether or not a message is waiting. A message
// that would be delivered early or never is an error, because a warning would come after the removal of the waiting one.
func (s *Service) Validate(m *catalog.Map, msg *produce.Message) error {
	strict := *msg
	strict.MustWait, strict.MustArrive = true, true
	return s.Produce.Validate(m, &strict)
}

// prepareReplace completes r, and locates the messages that it removes.
func (s *Service) prepareReplace(ctx context.Context, st *state, r *produce.Replacement) error {
	r.Message.DedupPerKey = false // only in a job queue does a name belong to a key
	// Unlike the error of a batch, this one names its field without a position.
	if err := s.Validate(st.topic, &r.Message); err != nil {
		return err
	}
	r.Message.Headers = produce.WithHeaderIfRoom(r.Message.Headers, queue.HeaderName, r.Message.DedupID)
	if err := s.locateAll(ctx, st); err != nil {
		return err
	}
	var removedBytes int64
	waiting := st.allWaiting()
	for _, loc := range waiting {
		removedBytes += loc.Bytes()
	}
	r.Previous, r.WithinBacklog = st.item, len(waiting) > 0 && int64(len(r.Message.Body)) <= removedBytes
	return nil
}

// prepareCancel locates the messages that a cancellation removes.
func (s *Service) prepareCancel(ctx context.Context, st *state) error {
	if err := s.locateAll(ctx, st); err != nil || len(st.allWaiting()) > 0 {
		return err
	}
	return s.confirmUnchanged(ctx, st)
}

// Removed returns the number of waiting messages that Commit removes.
func (p *Prepared) Removed() (n int) {
	for _, c := range p.changes {
		n += len(c.allWaiting())
	}
	return n
}

// Topic returns the newest map of the topic that Commit has seen.
func (p *Prepared) Topic() *catalog.Map {
	if p.messages != nil {
		return p.messages.Topic()
	}
	return p.topic
}

// Commit makes the changes and applies ops in one transaction, and returns the results of ops. ops must include a guard, as for
// produce.Prepared.Commit.
//
// Errors: as for produce.Prepared.Commit. After a *meta.ConditionFailed that is not of one of ops, prepare the changes again.
func (p *Prepared) Commit(ctx context.Context, ops ...meta.Op) ([]meta.Result, error) {
	own, err := p.ops(ctx)
	if err != nil {
		return nil, err
	}
	var results []meta.Result
	if all := slices.Concat(ops, own); p.messages != nil {
		results, err = p.messages.Commit(ctx, all...)
	} else {
		results, err = p.service.Meta.Transact(ctx, all)
	}
	if err != nil {
		return nil, err
	}
	if p.Removed() > 0 {
		p.service.Delay.OnRemoved(ctx, p.Topic())
	}
	return results[:len(ops)], nil
}

// ops returns the ops besides those of the new messages.
func (p *Prepared) ops(ctx context.Context) ([]meta.Op, error) {
	s, now := p.service, p.service.Clock.Millis()
	var free, receipts []meta.Op
	var waiting []delay.Location
	for _, c := range p.changes {
		for _, st := range c.all() {
			overwritten := c.replacement != nil && st == c.state
			if st.rec == nil || !overwritten && len(st.waiting) == 0 {
				continue
			}
			if !overwritten {
				free = append(free, meta.Put{Record: st.freed(now), If: meta.At(st.item.Version), Version: meta.NewVersion(s.IDs)})
			}
			waiting = append(waiting, st.waiting...)
			if st.hidesOwn() {
				continue
			}
			receipt, err := st.rec.KeepForRetries(now, s.IDs)
			if err != nil {
				return nil, err
			}
			receipts = append(receipts, receipt...)
		}
	}
	removals, err := s.Delay.RemovalOps(ctx, p.topic, waiting...)
	return slices.Concat(free, removals, receipts), err
}
