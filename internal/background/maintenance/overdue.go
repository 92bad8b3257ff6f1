package maintenance

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// overdueAfter is how long a stored due time may lie in the past. The work is then at least five minutes late.
	overdueAfter = maxDueLag + 5*time.Minute
	// scanOverdueAfter is how long a step of a slow pass may be late.
	scanOverdueAfter = time.Hour
	// CompactorOverdueAfter is how long the compactor's work may be due.
	CompactorOverdueAfter = 30 * time.Minute
	// overdueMaxAge is how long Overdue reuses its result.
	overdueMaxAge = time.Minute
	// overdueTimeout bounds how long a scrape or a request waits for Overdue.
	overdueTimeout = 2 * time.Second
)

// The kinds of overdue work. They are the values of a metric's label.
const (
	OverdueTopics    = "topics"
	OverdueSchedules = "schedules"
	OverdueRequests  = "scaling_and_redrives"
	OverdueScan      = "repair_scan"
	OverdueCompactor = "compactor"
)

// OverdueKinds returns all kinds of overdue work.
func OverdueKinds() []string {
	return []string{OverdueTopics, OverdueSchedules, OverdueRequests, OverdueScan, OverdueCompactor}
}

type overdueResult struct {
	kinds []string
	at    queue.Millis
}

// Overdue returns the kinds of background work that are overdue. It reads only the store, so it works in every process, and also
// while no process leads. It makes about three store calls, at most once a minute.
func (s *Service) Overdue(ctx context.Context) (kinds []string, _ error) {
	now := s.Clock.Millis()
	if now.Sub(s.created).Abs() < s.CatchUpTime {
		return nil, nil
	}
	if last := s.overdue.Load(); last != nil && now.Sub(last.at).Abs() < overdueMaxAge {
		return last.kinds, nil
	}
	ctx, cancel := context.WithTimeout(ctx, overdueTimeout)
	defer cancel()
	var index activity.Snapshot
	if s.Activity.Enabled() {
		var err error
		if index, err = s.Activity.Read(ctx); err != nil {
			return nil, err
		}
	}
	pos, again, err := readPosition(ctx, s.Meta, now)
	if err != nil {
		return nil, err
	}
	kinds = overdueKinds(slices.Collect(maps.Values(index)), pos, again, now)
	compactor, err := s.Compact.Overdue(ctx, CompactorOverdueAfter)
	if err != nil {
		return nil, err
	}
	if compactor {
		kinds = append(kinds, OverdueCompactor)
	}
	s.overdue.Store(&overdueResult{kinds, now})
	return kinds, nil
}

// overdueAfterRun is Overdue without the compactor, from what the run has read and written.
func (r *run) overdueAfterRun() []string {
	entries := make([]activity.Entry, 0, len(r.subjects))
	for _, sub := range r.subjects {
		entries = append(entries, sub.entry)
	}
	return overdueKinds(entries, r.scan.position, r.scan.again, r.Clock.Millis())
}

func overdueKinds(entries []activity.Entry, pos position, again, now queue.Millis) []string {
	overdue := make(map[string]bool)
	for i := range entries {
		switch e := &entries[i]; {
		case e.Due == 0 || now.Sub(e.Due) < overdueAfter:
		case e.Subject == activity.Schedules:
			overdue[OverdueSchedules] = true
		case e.Subject == activity.Requests:
			overdue[OverdueRequests] = true
		default:
			overdue[OverdueTopics] = true
		}
	}
	if pos.Complete {
		overdue[OverdueScan] = now.Sub(again) >= scanOverdueAfter
	} else if pos.After != "" { // the topics after this name have no other way to be found
		overdue[OverdueScan] = now.Sub(pos.Began) >= overdueAfter
	}
	return slices.DeleteFunc(OverdueKinds(), func(kind string) bool { return !overdue[kind] })
}

// Problems returns a problem if work is overdue. It names no topic, so every caller may see it. It returns none if the store
// cannot be read, which has other symptoms.
func (s *Service) Problems(ctx context.Context) []wire.Problem {
	kinds, _ := s.Overdue(ctx)
	if len(kinds) == 0 {
		return nil
	}
	return []wire.Problem{{
		Code: wire.ProblemWorkOverdue, Severity: wire.SeverityError, Cause: "Background work is overdue: " + DescribeOverdue(kinds) + ".",
		Action: "Look for errors in the log of the server that leads, or on AWS of the functions leader and compactor. If there are none, " +
			"the work was stopped, or the store is too slow for it. This problem ends up to two minutes after the work is done.",
	}}
}

// DescribeOverdue says in words what is overdue.
func DescribeOverdue(kinds []string) string {
	words := map[string]string{
		OverdueTopics: "delayed messages, triggers or checks of some topics", OverdueSchedules: "schedules", OverdueRequests: "scaling or redrives",
		OverdueScan: "the scan of all topics", OverdueCompactor: "compaction, retention or the deletion of garbage",
	}
	var parts []string
	for _, kind := range kinds {
		parts = append(parts, words[kind])
	}
	return strings.Join(parts, "; ")
}
