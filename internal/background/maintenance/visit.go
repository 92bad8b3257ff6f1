package maintenance

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// checkState describes a topic's last check by the monitor.
type checkState struct {
	// checkedAt is when the check began, and checkAt is when the monitor or the compactor wants another.
	checkedAt, checkAt queue.Millis
	// changedUntil is the time before which a check may miss a write.
	changedUntil queue.Millis
	// dependsOn is as in overview.Watched.
	dependsOn []queue.TopicID
}

// visitTopic does all work of a topic, and returns when it has more, or 0.
func (r *run) visitTopic(ctx context.Context, sub *subject) (next queue.Millis, _ error) {
	m, err := r.Catalog.OpenForJob(ctx, sub.name, sub.id)
	if queue.Is(err, queue.KindNotFound) {
		r.Monitor.Unwatch(sub.id)
		sub.checkState = checkState{}
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	if m.Name != string(sub.id) {
		sub.name = m.Name
	}
	promoteErr := r.promoteSubject(ctx, sub, m)
	wakeAt, wakeErr := r.Triggers.WakeWaiting(ctx, m, sub.promoteAt)
	announceAt, announceErr := r.Completion.Visit(ctx, m)
	next, checkErr := r.check(ctx, sub, m)
	if sub.promoteAt != 0 { // early enough for a trigger, and for the timers of a new process
		next = queue.Earlier(next, sub.promoteAt.Add(-trigger.Lookahead))
	}
	return queue.Earlier(next, queue.Earlier(wakeAt, announceAt)), errors.Join(promoteErr, wakeErr, announceErr, checkErr)
}

func (r *run) promoteSubject(ctx context.Context, sub *subject, m *catalog.Map) error {
	promoted, next, err := r.Delay.Maintain(ctx, m)
	sub.promoteAt = next
	if r.Timers != nil {
		r.Timers.Set(sub.id, next)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.report.Promoted += promoted
	return err
}

// check has the monitor check a topic if that is due, passes the result to the compactor, and returns when the next check is due.
func (r *run) check(ctx context.Context, sub *subject, m *catalog.Map) (next queue.Millis, _ error) {
	now := r.Clock.Millis()
	if settled := r.scan.IndexedSince.Add(settleTime); r.Activity.Enabled() && !r.scan.Complete && settled <= r.began {
		sub.changedUntil = max(sub.changedUntil, settled) // the pass that completes the index must see every write without an entry
	}
	next = sub.nextCheck(r.CheckInterval)
	if next == 0 || next > now {
		return next, nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	watched, err := r.Monitor.Watch(ctx, m, sub.changedUntil, !r.NoAlarms)
	var compactAt queue.Millis
	if st := watched.Status; st != nil {
		var compactErr error
		state := compact.TopicState{Status: st, OldestUnfinished: watched.OldestUnfinished, ChangedUntil: sub.changedUntil}
		compactAt, compactErr = r.Compact.Visit(ctx, state)
		err = errors.Join(err, compactErr)
	}
	sub.checkedAt, sub.checkAt = now, queue.Earlier(watched.Next, compactAt)
	sub.dependsOn = watched.DependsOn
	if err != nil {
		sub.checkAt = now
	}
	return sub.nextCheck(r.CheckInterval), err
}

// nextCheck returns when a topic needs its next check, or 0 if it needs none.
func (c *checkState) nextCheck(interval time.Duration) queue.Millis {
	switch earliest := c.checkedAt.Add(interval); {
	case c.checkedAt == 0:
		return 1
	case c.checkedAt < c.changedUntil:
		return earliest
	case c.checkAt != 0:
		return max(c.checkAt, earliest)
	}
	return 0
}

// promoteBacklogs gives further turns to the topics whose visits have left due messages.
func (r *run) promoteBacklogs(ctx context.Context) {
	backlogs := slices.SortedFunc(maps.Values(r.subjects), compareIDs)
	for r.hasTime(ctx, 1) {
		now := r.Clock.Millis()
		backlogs = slices.DeleteFunc(backlogs, func(sub *subject) bool { return sub.promoteAt == 0 || sub.promoteAt > now })
		if len(backlogs) == 0 {
			return
		}
		parallel.For(len(backlogs), func(i int) {
			if sub := backlogs[i]; r.hasTime(ctx, 1) {
				promoted, next, err := r.Promote(ctx, sub.name, sub.id)
				sub.promoteAt = next
				r.addError(ctx, err)
				r.mu.Lock()
				defer r.mu.Unlock()
				r.report.Promoted += promoted
			}
		})
	}
}

// Promote promotes the due messages of one topic, outside a visit. name may be empty. next is as for delay.Service.Maintain, but
// 0 after an error.
func (s *Service) Promote(ctx context.Context, name string, id queue.TopicID) (promoted int, next queue.Millis, _ error) {
	m, err := s.Catalog.OpenForJob(ctx, name, id)
	if queue.Is(err, queue.KindNotFound) {
		return 0, 0, nil
	}
	if err == nil {
		promoted, next, err = s.Delay.Maintain(ctx, m)
	}
	if err != nil {
		return promoted, 0, err
	}
	return promoted, next, nil
}
