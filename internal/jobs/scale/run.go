package scale

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Report is what a run has done.
type Report struct {
	// Led: there was something to look at, and this process was the leader.
	Led bool
	// Scheduled: some topic has, or had, a schedule. The same query tells; the caller sees to them.
	Scheduled bool
	// Topics is how many topics were looked at, Splits and Merges the changes made, Hot the findings.
	Topics, Splits, Merges, Hot int
	// Watched is how many topics are still watched, HotSegments how many of their segments are hot now.
	Watched, HotSegments int
	// Redrives is how many redrives are running. Their requests come with the same query; the caller sees to them.
	Redrives int
}

// Run measures every watched topic once and makes the changes that its load asks for. If none is watched
// it costs one query. Any number of processes may call it at the same time: one leads, the others report Led false. When
// ctx ends it stops between two changes and saves its samples; the next run continues.
//
// Errors are joined: a topic that fails does not affect others. Fenced if another process took the lease.
func (s *Service) Run(ctx context.Context) (Report, error) {
	var rep Report
	requests, err := s.requests(ctx, &rep)
	if err != nil || len(requests) == 0 {
		return rep, err
	}
	held, err := s.lead(ctx)
	if err != nil {
		if queue.Is(err, queue.KindConflict) {
			return rep, nil
		}
		return rep, err
	}
	rep.Led = true
	l := &leader{Service: s, held: held, rep: &rep, events: held.Value()}
	for _, r := range requests {
		if ctx.Err() != nil || !l.stillLeads(ctx) {
			break
		}
		rep.Topics++
		rep.Watched++ // until it is dismissed
		err = errors.Join(err, l.look(ctx, r))
	}
	if ctx.Err() == nil { // else the next run does it
		err = errors.Join(err, l.trim(ctx))
	}
	ctx, cancel := closing(ctx)
	defer cancel()
	if released := held.Release(ctx); !queue.Is(released, queue.KindFenced) {
		err = errors.Join(err, released)
	}
	return rep, err
}

// closing gives a run that is out of time some more to finish: without their samples the segments that it made would
// look idle, and if it kept its lease the next run would have to wait.
func closing(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
}

type request struct {
	*record.RebalanceRequest
	version meta.Version
}

func (s *Service) requests(ctx context.Context, rep *Report) (out []request, err error) {
	for item, err := range meta.All(ctx, s.Meta, meta.Range{PK: record.RebalancePK}) {
		if err != nil {
			return nil, err
		}
		switch r := item.Record.(type) {
		case *record.RebalanceRequest:
			out = append(out, request{r, item.Version})
		case *record.Occurrence:
			rep.Scheduled = true
		case *record.RedriveRequest:
			rep.Redrives++
		}
	}
	return out, nil
}

// lead takes the leader's lease. If another process has it, lead waits to see whether that one still renews it.
func (s *Service) lead(ctx context.Context) (*lease.Held, error) {
	end := s.Clock().Add(s.LeaseWait)
	for {
		held, err := s.Lease.Acquire(ctx, leaderLease, LeaderTTL)
		var e *queue.Error
		if err == nil || !queue.Is(err, queue.KindConflict) || !errors.As(err, &e) || !s.Clock().Before(end) {
			return held, err
		}
		rest := min(max(e.RetryAfter, 10*time.Millisecond), 500*time.Millisecond)
		if (queue.Backoff{First: rest, Last: rest}).Wait(ctx, 0, nil) != nil {
			return nil, err
		}
	}
}

// leader is one run under the lease.
type leader struct {
	*Service
	held *lease.Held
	rep  *Report
	// events counts the events put since the oldest were last removed.
	events uint64
}

// stillLeads renews the lease if it is about to expire, and reports whether it is held.
func (l *leader) stillLeads(ctx context.Context) bool {
	return l.held.Valid() || l.held.Commit(ctx, l.events) == nil
}

// write makes a transaction under the lease.
func (l *leader) write(ctx context.Context, ops []meta.Op) error {
	err := l.held.Commit(ctx, l.events+1, ops...)
	if err == nil {
		l.events++
	}
	return err
}

// look measures a topic's load, makes the changes that it asks for, and saves the samples.
func (l *leader) look(ctx context.Context, r request) error {
	m, err := l.Topics.OpenID(ctx, r.Name, r.Topic)
	if queue.Is(err, queue.KindNotFound) {
		return l.dismiss(ctx, r)
	}
	if err != nil {
		return err
	}
	if err := l.Topics.Archive(ctx, m); err != nil {
		return err
	}
	if m.Topic.State == record.TopicSealed {
		return l.retire(ctx, r)
	}
	load, err := l.measure(ctx, m)
	if err != nil {
		return err
	}
	st := State{Policy: l.Topics.Policy(m), Open: load.measures, Now: load.now}
	if load.now.Sub(r.LastContention) < pressedFor {
		st.Pressed = r.LastContention
		l.measureAgain(ctx, m, st.Policy, load)
	}
	decisions := Decide(st)
	for i := range load.measures {
		s := &load.measures[i].Sample
		s.Hot = s.Hot && most(st.Policy, s) > 1
	}
	if len(decisions) == 0 && calm(st) && load.now.Sub(r.Written) >= watchTime {
		if err := l.deleteFrom(ctx, load, 0); err != nil {
			return err
		}
		return l.dismiss(ctx, r)
	}
	var failed error
	for _, d := range decisions {
		if ctx.Err() != nil || !l.stillLeads(ctx) {
			break
		}
		if m, failed = l.carryOut(ctx, m, load, d); failed != nil {
			break // the other decisions are from a map that may be old; the next run decides again
		}
	}
	for i := range load.measures {
		if load.measures[i].Sample.Hot {
			l.rep.HotSegments++
		}
	}
	ctx, cancel := closing(ctx)
	defer cancel()
	return errors.Join(failed, l.save(ctx, load))
}

// carryOut makes the change that was decided on, and returns the map after it.
func (l *leader) carryOut(ctx context.Context, m *topics.Map, load *topicLoad, d Decision) (*topics.Map, error) {
	event := &record.Event{Action: d.Action, LeaderEpoch: l.held.Epoch(), Reason: d.Reason}
	parents := make([]*record.Segment, len(d.Segments))
	for i := range d.Segments {
		parents[i] = d.Segments[i].Segment
	}
	if d.Action == record.ActionHot {
		l.rep.Hot++
		err := l.note(ctx, m, event, parents)
		for i := range load.measures {
			if s := &load.measures[i].Sample; err == nil && s.ID == parents[0].ID {
				s.Hot = true // so that there is one event for it
			}
		}
		return m, err
	}
	c := l.newChange(m, event, parents, d.Ranges)
	after, err := l.commit(ctx, c, l.write)
	if err != nil {
		return m, err
	}
	load.replace(d.Segments, c.children)
	if d.Action == record.ActionSplit {
		l.rep.Splits++
	} else {
		l.rep.Merges++
	}
	return after, nil
}

// retire deletes the samples and the request of a topic whose segments never change again.
func (l *leader) retire(ctx context.Context, r request) error {
	load, _, err := l.samples(ctx, r.Topic)
	if err == nil {
		err = l.deleteFrom(ctx, load, 0)
	}
	if err != nil {
		return err
	}
	return l.dismiss(ctx, r)
}

// dismiss deletes a request, unless it was put again since it was read.
func (l *leader) dismiss(ctx context.Context, r request) error {
	l.rep.Watched--
	_, err := l.Meta.Apply(ctx, meta.Delete{Key: r.Key(), If: meta.At(r.version), Kind: meta.KindRebalanceRequest})
	if _, refused := meta.AsConditionFailed(err); refused {
		return nil
	}
	return err
}
