package named

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
)

// Prepared is a replacement or a cancellation that is committed in one transaction with the ops of its caller. It is not safe
// for concurrent use.
type Prepared struct {
	service *Service
	state   *state
	// message is the new message, or nil for a cancellation.
	message *produce.Prepared
}

// PrepareReplace prepares what Replace does. The message's DeliverAt and Published apply as in produce.Service.PrepareRequest.
//
// Errors: as for Replace.
func (s *Service) PrepareReplace(ctx context.Context, m *topics.Map, msg produce.Message) (*Prepared, error) {
	if err := validateName(msg.DedupID); err != nil {
		return nil, err
	}
	st, err := s.read(ctx, m, msg.DedupID)
	if err != nil {
		return nil, err
	}
	return s.prepareReplace(ctx, st, &produce.Replacement{Message: msg})
}

func (s *Service) prepareReplace(ctx context.Context, st *state, r *produce.Replacement) (*Prepared, error) {
	r.Message.DedupPerKey = false // a name applies to the whole topic
	// Unlike the error of a batch, this one names its field without a position.
	if err := s.Produce.Validate(st.topic, &r.Message); err != nil {
		return nil, err
	}
	r.Message.Headers = produce.WithNameHeader(r.Message.Headers, r.Message.DedupID)
	if err := s.locate(ctx, st); err != nil {
		return nil, err
	}
	var removedBytes int64
	for _, loc := range st.waiting {
		removedBytes += loc.Bytes()
	}
	r.Previous, r.WithinBacklog = st.item, len(st.waiting) > 0 && int64(len(r.Message.Body)) <= removedBytes
	message, err := s.Produce.PrepareReplacement(ctx, st.topic, r)
	if err != nil {
		return nil, err
	}
	return &Prepared{service: s, state: st, message: message}, nil
}

// PrepareCancel prepares what Cancel does. If no message with the name is waiting, it succeeds, and Removed is 0.
func (s *Service) PrepareCancel(ctx context.Context, m *topics.Map, name string) (p *Prepared, _ error) {
	if err := validateName(name); err != nil {
		return nil, err
	}
	err := meta.Retry(ctx, s.IDs, m.Name, maxAttempts, func() (err error) {
		p, err = s.prepareCancel(ctx, m, name)
		return err
	})
	return p, err
}

func (s *Service) prepareCancel(ctx context.Context, m *topics.Map, name string) (*Prepared, error) {
	st, err := s.read(ctx, m, name)
	if err == nil {
		err = s.locate(ctx, st)
	}
	if err == nil && len(st.waiting) == 0 {
		err = s.confirmUnchanged(ctx, st)
	}
	if err != nil {
		return nil, err
	}
	return &Prepared{service: s, state: st}, nil
}

// Removed returns the number of waiting messages that Commit removes.
func (p *Prepared) Removed() int { return len(p.state.waiting) }

// Topic returns the newest map of the topic that Commit has seen.
func (p *Prepared) Topic() *topics.Map {
	if p.message != nil {
		return p.message.Topic()
	}
	return p.state.topic
}

// Commit makes the change and applies ops in one transaction, and returns the results of ops. ops must include a guard, as for
// produce.Prepared.Commit.
//
// Errors: as for produce.Prepared.Commit. After a *meta.ConditionFailed that is not of one of ops, prepare the change again.
func (p *Prepared) Commit(ctx context.Context, ops ...meta.Op) ([]meta.Result, error) {
	own, err := p.ops()
	if err != nil {
		return nil, err
	}
	var results []meta.Result
	if all := slices.Concat(ops, own); p.message != nil {
		results, err = p.message.Commit(ctx, all...)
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

// ops returns the ops besides those of the new message. For a cancellation, the first one frees the ID.
func (p *Prepared) ops() ([]meta.Op, error) {
	s, st, now := p.service, p.state, p.service.Clock.Millis()
	if st.rec == nil || p.message == nil && p.Removed() == 0 {
		return nil, nil
	}
	var free []meta.Op
	if p.message == nil {
		free = []meta.Op{meta.Put{Record: st.rec.Freed(now), If: meta.At(st.item.Version), Version: meta.NewVersion(s.IDs)}}
	}
	receipt, err := st.rec.KeepForRetries(now, s.IDs)
	return slices.Concat(free, s.Delay.RemovalOps(st.waiting...), receipt), err
}
