package scale

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Report summarizes a run.
type Report struct {
	// Led is true if there were topics to rebalance and this process held the leader lease.
	Led bool
	// Requests counts the topics that had a rebalance request during the run, whichever process leads.
	Requests int
	// Topics counts the topics examined, Splits and Merges the changes made, and Hot the hot slots reported.
	Topics, Splits, Merges, Hot int
	// Watched counts the topics that are still watched, and HotSegments their segments that are currently hot.
	Watched, HotSegments int
	// Redrives counts the running redrives. Run learns this from the same query; running them is up to the caller.
	Redrives int
}

// Pending reports whether the run has left topics or redrives for the next one.
func (r Report) Pending() bool { return r.Requests > 0 || r.Redrives > 0 }

// Run measures every watched topic once and makes the changes that its load calls for. If no topic is watched, it costs
// one query. Any number of processes may call it concurrently: one leads, and the others report Led as false. When ctx
// ends, it stops between two changes and saves its samples; the next run continues.
//
// A failure in one topic does not affect the others, and the errors are joined. The error is Fenced if another process
// took the lease.
func (s *Service) Run(ctx context.Context) (Report, error) {
	l := s.newLeader()
	_, err := l.pass(ctx, 0)
	return l.report(), err
}

// RunUntilDone is Run for a process that is invoked for a single run, and cannot leave a request to its next one. It
// waits up to leaseWait for the lease; taking over from a leader that has crashed needs slightly more than LeaderTTL.
//
// After releasing the lease, it queries the requests again, and starts over if any are new. So a process that was woken
// need not wait: its request was written before it found the lease held, and therefore before the holder's last query.
func (s *Service) RunUntilDone(ctx context.Context, leaseWait time.Duration) (Report, error) {
	l := s.newLeader()
	led, err := l.pass(ctx, leaseWait)
	for led && ctx.Err() == nil {
		var passErr error
		led, passErr = l.pass(ctx, 0)
		err = errors.Join(err, passErr)
	}
	return l.report(), err
}

// cleanupContext grants a run whose context has ended some extra time. Without their samples the new segments would
// look idle.
func cleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
}

// leader is the state of one run.
type leader struct {
	*Service
	held *lease.Held
	rep  Report
	// events counts the events written since the oldest were last deleted.
	events uint64
	// examined has the topics that the run has rebalanced, successfully or not.
	examined map[queue.TopicID]*examination
}

// examination is the result of the latest rebalancing of a topic.
type examination struct {
	// version is that of the topic's request.
	version     meta.Version
	unwatched   bool
	hotSegments int
}

func (s *Service) newLeader() *leader {
	return &leader{Service: s, examined: make(map[queue.TopicID]*examination)}
}

func (l *leader) report() Report {
	rep := l.rep
	rep.Topics = len(l.examined)
	for _, e := range l.examined {
		rep.HotSegments += e.hotSegments
		if !e.unwatched {
			rep.Watched++
		}
	}
	return rep
}

// pass acquires the lease, handles the requests that are new to this run, and releases the lease. It reports whether it
// held the lease.
func (l *leader) pass(ctx context.Context, leaseWait time.Duration) (led bool, _ error) {
	requests, expired, err := l.requests(ctx, &l.rep)
	requests = slices.DeleteFunc(requests, l.isHandled)
	if err != nil || len(requests) == 0 && (len(expired) == 0 || l.rep.Led) {
		return false, err
	}
	giveUpAt := l.Clock().Add(leaseWait)
	runner := lease.Runner{
		Keeper: l.Lease, Name: leaderLease, TTL: LeaderTTL, ReleaseTimeout: closeTimeout,
		Standby: func(err error, retryAfter time.Duration) (time.Duration, bool) {
			pause := min(max(retryAfter, 10*time.Millisecond), 500*time.Millisecond)
			return pause, queue.Is(err, queue.KindConflict) && l.Clock().Before(giveUpAt)
		},
	}
	return runner.Run(ctx, func(ctx context.Context, held *lease.Held) error {
		l.held, l.events, l.rep.Led = held, held.Value(), true
		return errors.Join(l.rebalanceAll(ctx, requests), l.prune(ctx, expired))
	})
}

// isHandled reports whether this run has examined the topic since the request was written.
func (l *leader) isHandled(r request) bool {
	e := l.examined[r.Topic]
	return e != nil && e.version == r.version
}

// rebalanceAll rebalances topics until ctx ends or the lease is lost. A topic that becomes throttled meanwhile does not
// wait for all the others.
func (l *leader) rebalanceAll(ctx context.Context, requests []request) (err error) {
	l.sortRequests(ctx, requests)
	var spent time.Duration // on topics without throttling, since the last query
	for len(requests) > 0 && ctx.Err() == nil && l.stillLeads(ctx) {
		if spent >= requeryInterval {
			spent = 0
			latest, _, _ := l.requests(ctx, &l.rep) // after an error, the run continues in its order
			urgent := slices.DeleteFunc(latest, func(r request) bool { return len(r.throttled) == 0 || l.isHandled(r) })
			requests = append(urgent, requests...)
		}
		r, began := requests[0], l.Clock()
		requests = slices.DeleteFunc(requests[1:], func(other request) bool { return other.Topic == r.Topic })
		l.examined[r.Topic] = &examination{version: r.version}
		err = errors.Join(err, l.rebalance(ctx, r))
		if len(r.throttled) == 0 {
			spent += l.Clock().Sub(began)
		}
	}
	if len(requests) > 0 {
		err = errors.Join(err, l.savePosition(ctx, requests[0].Topic))
	}
	return err
}

// prune deletes expired throttle reports and the oldest events. If ctx has ended, it leaves them to the next run.
func (l *leader) prune(ctx context.Context, expired []storedRequest) error {
	if ctx.Err() != nil {
		return nil //nolint:nilerr // running out of time is no failure
	}
	err := parallel.Try(len(expired), func(i int) error { return l.deleteRequest(ctx, expired[i]) })
	return errors.Join(err, l.trim(ctx))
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
	// An update writes its request before the topic, so the topic must be read after the request has become old enough to delete.
	watchedFor := elapsed(r.Written, l.Clock.Millis())
	m, err := l.Catalog.OpenID(ctx, r.Name, r.Topic)
	if queue.Is(err, queue.KindNotFound) {
		return l.unwatch(ctx, r)
	}
	if err != nil {
		return err
	}
	if err := l.Catalog.Archive(ctx, m); err != nil {
		return err
	}
	if m.Topic.State == record.TopicSealed {
		return l.retire(ctx, r)
	}
	load, err := l.measure(ctx, m)
	if err != nil {
		return err
	}
	st := State{Policy: l.Catalog.Policy(m), Open: load.measurements, Now: load.now}
	if elapsed(r.LastContention, load.now) < reportLifetime {
		st.ContendedAt = r.LastContention
	}
	for i := range st.Open {
		st.Open[i].Throttled = slices.Contains(r.throttled, st.Open[i].Segment.ID)
	}
	l.findHotSlots(ctx, st)
	decisions := Decide(st)
	for i := range st.Open {
		s := &st.Open[i].Sample
		s.Hot = s.Hot && (st.Open[i].Throttled || peakScore(st.Policy, s) > 1)
	}
	if len(decisions) == 0 && calm(st) && watchedFor >= minWatchTime {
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
			l.examined[r.Topic].hotSegments++
		}
	}
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	return errors.Join(failed, l.save(ctx, load))
}

// apply executes a decision and returns the resulting Map.
func (l *leader) apply(ctx context.Context, m *catalog.Map, load *topicLoad, d Decision) (*catalog.Map, error) {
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
	l.examined[r.Topic].unwatched = true
	return l.deleteRequest(ctx, r.storedRequest)
}
