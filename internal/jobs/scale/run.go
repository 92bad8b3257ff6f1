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

// Report summarizes a run.
type Report struct {
	// Led is true if there were topics to rebalance and this process held the leader lease.
	Led bool
	// Scheduled is true if some topic has, or had, a schedule. Run learns this from its query for rebalance requests;
	// running the schedules is up to the caller.
	Scheduled bool
	// Requests counts the topics that had a rebalance request when the run began, whichever process leads.
	Requests int
	// Topics counts the topics examined, Splits and Merges the changes made, and Hot the hot slots reported.
	Topics, Splits, Merges, Hot int
	// Watched counts the topics that are still watched, and HotSegments their segments that are currently hot.
	Watched, HotSegments int
	// Redrives counts the running redrives. Run learns this from the same query; running them is up to the caller.
	Redrives int
}

// Run measures every watched topic once and makes the changes that its load calls for. If no topic is watched, it costs
// one query. Any number of processes may call it concurrently: one leads, and the others report Led as false. When ctx
// ends, it stops between two changes and saves its samples; the next run continues.
//
// A failure in one topic does not affect the others, and the errors are joined. The error is Fenced if another process
// took the lease.
func (s *Service) Run(ctx context.Context) (Report, error) {
	var rep Report
	requests, err := s.requests(ctx, &rep)
	if err != nil || len(requests) == 0 {
		return rep, err
	}
	giveUpAt := s.Clock().Add(s.LeaseWait)
	job := lease.Job{
		Keeper: s.Lease, Name: leaderLease, TTL: LeaderTTL, ReleaseTimeout: closeTimeout,
		Standby: func(err error, retryAfter time.Duration) (time.Duration, bool) {
			pause := min(max(retryAfter, 10*time.Millisecond), 500*time.Millisecond)
			return pause, queue.Is(err, queue.KindConflict) && s.Clock().Before(giveUpAt)
		},
	}
	rep.Led, err = job.Run(ctx, func(ctx context.Context, held *lease.Held) error {
		l := &leader{Service: s, held: held, rep: &rep, events: held.Value()}
		return l.rebalanceAll(ctx, requests)
	})
	return rep, err
}

// cleanupContext grants a run whose context has ended some extra time. Without their samples the new segments would
// look idle.
func cleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
}

type request struct {
	*record.RebalanceRequest
	version meta.Version
}

func (s *Service) requests(ctx context.Context, rep *Report) (out []request, err error) {
	for item, err := range meta.Items(ctx, s.Meta, meta.Range{PK: record.RebalancePK, IncludeDamaged: true}) {
		if err != nil {
			return nil, err
		}
		switch r := item.Record.(type) {
		case *record.RebalanceRequest:
			out = append(out, request{r, item.Version})
			rep.Requests++
		case *record.Occurrence:
			rep.Scheduled = true
		case *record.RedriveRequest:
			rep.Redrives++
		case *meta.Damaged:
			rep.Scheduled = rep.Scheduled || record.KindAt(r.At) == meta.KindOccurrence
		}
	}
	return out, nil
}

// leader is the state of one run under the lease.
type leader struct {
	*Service
	held *lease.Held
	rep  *Report
	// events counts the events written since the oldest were last deleted.
	events uint64
}

// rebalanceAll rebalances topics until ctx ends or the lease is lost, and then deletes the oldest events.
func (l *leader) rebalanceAll(ctx context.Context, requests []request) (err error) {
	for _, r := range requests {
		if ctx.Err() != nil || !l.stillLeads(ctx) {
			break
		}
		l.rep.Topics++
		l.rep.Watched++ // decremented again by unwatch
		err = errors.Join(err, l.rebalance(ctx, r))
	}
	if ctx.Err() == nil { // otherwise left to the next run
		err = errors.Join(err, l.trim(ctx))
	}
	return err
}

// stillLeads renews the lease if it is about to expire, and reports whether it is held.
func (l *leader) stillLeads(ctx context.Context) bool {
	return l.held.Valid() || l.held.Commit(ctx, l.events) == nil
}

// write commits a transaction that contains one event, conditional on the lease.
func (l *leader) write(ctx context.Context, ops []meta.Op) error {
	err := l.held.Commit(ctx, l.events+1, ops...)
	if err == nil {
		l.events++
	}
	return err
}

// rebalance measures a topic's load, makes the changes that it calls for, and saves the samples.
func (l *leader) rebalance(ctx context.Context, r request) error {
	m, err := l.Topics.OpenID(ctx, r.Name, r.Topic)
	if queue.Is(err, queue.KindNotFound) {
		return l.unwatch(ctx, r)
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
	st := State{Policy: l.Topics.Policy(m), Open: load.measurements, Now: load.now}
	if elapsed(r.LastContention, load.now) < throttleWindow {
		st.ThrottledAt = r.LastContention
		l.remeasure(ctx, m, st.Policy, load)
	}
	decisions := Decide(st)
	for i := range load.measurements {
		s := &load.measurements[i].Sample
		s.Hot = s.Hot && peakScore(st.Policy, s) > 1
	}
	if len(decisions) == 0 && calm(st) && elapsed(r.Written, load.now) >= minWatchTime {
		if err := l.deleteFrom(ctx, load, 0); err != nil {
			return err
		}
		return l.unwatch(ctx, r)
	}
	var failed error
	for _, d := range decisions {
		if ctx.Err() != nil || !l.stillLeads(ctx) {
			break
		}
		m, failed = l.apply(ctx, m, load, d)
		if failed != nil {
			break // the remaining decisions may be based on a stale Map; the next run decides again
		}
	}
	for i := range load.measurements {
		if load.measurements[i].Sample.Hot {
			l.rep.HotSegments++
		}
	}
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	return errors.Join(failed, l.save(ctx, load))
}

// apply executes a decision and returns the resulting Map.
func (l *leader) apply(ctx context.Context, m *topics.Map, load *topicLoad, d Decision) (*topics.Map, error) {
	event := &record.Event{Action: d.Action, LeaderEpoch: l.held.Epoch(), Reason: d.Reason}
	parents := make([]*record.Segment, len(d.Segments))
	for i := range d.Segments {
		parents[i] = d.Segments[i].Segment
	}
	if d.Action == record.ActionHot {
		l.rep.Hot++
		err := l.recordHot(ctx, m, event, parents)
		for i := range load.measurements {
			if s := &load.measurements[i].Sample; err == nil && s.ID == parents[0].ID {
				s.Hot = true // prevents a second event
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

// retire deletes the samples and the rebalance request of a sealed topic, whose segments never change again.
func (l *leader) retire(ctx context.Context, r request) error {
	load, _, err := l.samples(ctx, r.Topic)
	if err == nil {
		err = l.deleteFrom(ctx, load, 0)
	}
	if err != nil {
		return err
	}
	return l.unwatch(ctx, r)
}

// unwatch deletes a rebalance request, unless it was rewritten since it was read.
func (l *leader) unwatch(ctx context.Context, r request) error {
	l.rep.Watched--
	_, err := l.Meta.Apply(ctx, meta.Delete{Key: r.Key(), If: meta.At(r.version), Kind: meta.KindRebalanceRequest})
	if _, failed := meta.AsConditionFailed(err); failed {
		return nil
	}
	return err
}
