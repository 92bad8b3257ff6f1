// Package judge finds the subscriptions whose diagnosis has an error, for the alarms on AWS. Reads are billed there, so it
// diagnoses a subscription only if the result can have changed:
//   - at once, if this process has not diagnosed it before;
//   - in every run, while it has an error, or has a warning and keeps changing;
//   - every interval, while it has unfinished messages, unless these are dormant dead letters;
//   - within interval after package messageage has seen it change, because a loss can leave no unfinished message;
//   - after recheckInterval, if anything in the deployment has changed, such as the topic to which its trigger appends.
//
// The state in memory only saves reads. The history that a diagnosis needs is stored with the subscription, so a new
// process reports a lasting error in the run in which messageage first reaches the subscription.
package judge

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/diagnose"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/messageage"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// Lookahead is the longest time that may pass between two runs while Report.Pending is false.
	Lookahead = time.Hour
	// interval is the minimum time between two diagnoses that find no error.
	interval = 3 * time.Minute
	// recheckInterval is the minimum time between two diagnoses of a subscription that has not changed itself.
	recheckInterval = 30 * time.Minute
	// maxDiagnoses bounds the diagnoses of one run.
	maxDiagnoses = 200
)

// Deps are the dependencies of a Service. All are required.
type Deps struct {
	Topics   *topics.Service
	Diagnose *diagnose.Service
	Clock    queue.Clock
}

// Report is the result of a run.
type Report struct {
	// Errors has the code of the first error of each subscription that has one.
	Errors map[messageage.Subscription]string
	// Pending is set if a subscription needs another diagnosis even if nothing changes.
	Pending bool
	// OnlyDormant is set if there are unfinished messages, and all of them are dead letters that wait for an operator.
	OnlyDormant bool
}

// Service judges subscriptions. It is safe for concurrent use, and serializes its runs.
type Service struct {
	Deps

	mu   sync.Mutex // guards last, and is held for a whole run
	last map[messageage.Subscription]*judgement
}

// judgement is the result of the last diagnosis of a subscription.
type judgement struct {
	// at is when the diagnosis was attempted, or 0 if it never was. failed is set if the attempt failed; the other fields
	// are then from the diagnosis before.
	at     queue.Millis
	failed bool
	// state and marker were read before the diagnosis.
	state     messageage.State
	marker    messageage.Marker
	errorCode string
	// warned is set if the most severe problem is a warning.
	warned bool
	// deadLetters is nil unless the unfinished messages are dead letters that nobody consumes.
	deadLetters *diagnose.Facts
}

// New returns a Service.
func New(d Deps) *Service { return &Service{Deps: d} }

// Run diagnoses the subscriptions that are due, given their current states and the activity marker. If a diagnosis fails,
// the report has the subscription's last result. If ctx ends, Run leaves the remaining diagnoses for the next run.
func (s *Service) Run(
	ctx context.Context, states map[messageage.Subscription]messageage.State, marker messageage.Marker,
) (_ Report, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.track(states)
	now := s.Clock.Millis()
	due := make(map[messageage.Subscription]queue.Millis)
	for sub, j := range s.last {
		if at, ok := j.due(states[sub], marker, now); ok && at <= now {
			due[sub] = at
		}
	}
	order := slices.SortedFunc(maps.Keys(due), func(a, b messageage.Subscription) int { return cmp.Compare(due[a], due[b]) })
	for _, sub := range order[:min(len(order), maxDiagnoses)] {
		j, failure := s.diagnose(ctx, sub)
		if ctx.Err() != nil {
			break
		}
		if failure != nil {
			s.last[sub].at, s.last[sub].failed = now, true
			err = cmp.Or(err, fmt.Errorf("diagnose %s/%s: %w", sub.Topic, sub.Name, failure))
			continue
		}
		j.at, j.state, j.marker = now, states[sub], marker
		s.last[sub] = &j
	}
	return s.report(states, marker, now), err
}

// track adds the new subscriptions and forgets the missing ones. An error is kept until a diagnosis ends it.
func (s *Service) track(states map[messageage.Subscription]messageage.State) {
	if s.last == nil {
		s.last = make(map[messageage.Subscription]*judgement)
	}
	maps.DeleteFunc(s.last, func(sub messageage.Subscription, j *judgement) bool {
		_, known := states[sub]
		return !known && j.errorCode == ""
	})
	for sub := range states {
		if s.last[sub] == nil {
			s.last[sub] = new(judgement)
		}
	}
}

func (s *Service) report(states map[messageage.Subscription]messageage.State, marker messageage.Marker, now queue.Millis) Report {
	report := Report{Errors: make(map[messageage.Subscription]string)}
	for sub, j := range s.last {
		if j.errorCode != "" {
			report.Errors[sub] = j.errorCode
		}
		report.OnlyDormant = report.OnlyDormant || states[sub].Unsettled
		if at, ok := j.due(states[sub], marker, now); ok && at <= now.Add(interval) {
			report.Pending = true
		}
	}
	report.OnlyDormant = report.OnlyDormant && !report.Pending
	return report
}

// due returns when the subscription must be diagnosed next, or false if it need not be.
func (j *judgement) due(state messageage.State, marker messageage.Marker, now queue.Millis) (queue.Millis, bool) {
	switch {
	case j.at == 0 && state.Unsettled: // these come first, because most errors have a backlog
		return 0, true
	case j.at == 0, j.at > now: // the clock may have been set back
		return now, true
	case j.errorCode != "":
		return j.at, true
	case j.warned && state != j.state: // whether every delivery fails shows only between diagnoses that are close together
		return j.at, true
	case j.failed, state != j.state, state.Unsettled && !j.dormantUntil(now.Add(Lookahead)):
		return j.at.Add(interval), true
	}
	return j.at.Add(recheckInterval), marker != j.marker
}

// dormantUntil reports whether the subscription holds only dead letters that will have no error at t unless something
// changes. Time alone matters only when their retention or their time to live ends.
func (j *judgement) dormantUntil(t queue.Millis) bool {
	if j.deadLetters == nil {
		return false
	}
	later := *j.deadLetters
	later.Now = t
	expires := later.TTLDeadline != 0 && later.TTLDeadline <= t
	return !expires && firstError(diagnose.Problems(&later, "", "")) == ""
}

// diagnose returns a judgement without its time, state and marker. A subscription that was deleted has no error.
func (s *Service) diagnose(ctx context.Context, name messageage.Subscription) (judgement, error) {
	m, sub, err := s.Topics.OpenSubscription(ctx, name.Topic, name.Name)
	if err != nil {
		return judgement{}, unlessNotFound(err)
	}
	report, err := s.Diagnose.Subscription(ctx, m, sub, name.Topic)
	if err != nil {
		return judgement{}, unlessNotFound(err)
	}
	j := judgement{errorCode: firstError(report.Problems)}
	j.warned = len(report.Problems) > 0 && report.Problems[0].Severity == wire.SeverityWarning
	if report.Delayed == 0 && slices.ContainsFunc(report.Problems, func(p wire.Problem) bool { return p.HoldsDeadLetters }) {
		j.deadLetters = &report.Facts
	}
	return j, nil
}

// firstError returns the code of the first error among problems that are sorted by severity, or "" if there is none.
func firstError(problems []wire.Problem) string {
	if len(problems) == 0 || problems[0].Severity != wire.SeverityError {
		return ""
	}
	return problems[0].Code
}

func unlessNotFound(err error) error {
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	return err
}
