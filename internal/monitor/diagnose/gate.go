package diagnose

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// gateWaitLimit is how long a deletion gate may wait before that is a problem. One restart of a database takes a fifth of it.
	gateWaitLimit = 2 * time.Hour
	// gateMaxAge is how long a GateMonitor reuses the gate's status. It reuses a list of triggers only for triggersMaxAge, because
	// an operator who has paused a trigger soon looks again.
	gateMaxAge     = time.Minute
	triggersMaxAge = 10 * time.Second
	// gateTimeout bounds how long a request waits for the status, and how long for the triggers.
	gateTimeout = 2 * time.Second
	// cachedScopes is the number of scopes whose triggers are cached.
	cachedScopes = 64
)

// GateFacts is what is known about the deletion gate of a metadata store.
type GateFacts struct {
	bucketowner.Status
	Now queue.Millis
	// Triggers and HasOutboxes matter only for a closed gate. That usually belongs to a copy, which has the original's targets.
	Triggers    ExternalTriggers
	HasOutboxes bool
}

// NeedsTriggers reports whether the gate's problem names the triggers, because the store is probably a copy, and delivers.
func (f *GateFacts) NeedsTriggers() bool {
	return f.State == bucketowner.StateClosed && !f.Suspended && !f.NeverChosen && !f.HoldsDeliveries
}

// Problem returns the gate's problem for a caller with a scope, or nil. Only a caller without a scope learns the names of the
// table, database or bucket.
func (f *GateFacts) Problem(scope record.Scope) *wire.Problem {
	const effect = "Nothing is deleted from the bucket and no Parquet files are written, because the deletion gate "
	p := &wire.Problem{Since: wire.Time(f.Since)}
	reason := ""
	if scope == "" {
		reason = ": " + f.Reason
	}
	switch waited := f.Now.Sub(f.Since); {
	case f.Suspended:
		p.Code, p.Severity = wire.ProblemGateClosed, wire.SeverityError
		p.Cause = effect + "is closed" + reason + "."
		p.Action = "If the restore is still running, wait: it opens the gate when it finishes. If it has stopped, resume it, " +
			"or give it up with --cancel in place of --time or --table. Do not take over the bucket, which could delete objects that the restore needs."
	case f.State == bucketowner.StateClosed && f.NeverChosen:
		p.Code, p.Severity = wire.ProblemGateClosed, wire.SeverityError
		p.Cause = effect + "is closed" + reason + "."
		p.Action = "If this is the deployment that you use, take over once with the command as shown; its servers can keep running. " +
			"If it is a copy, do not take over this bucket: that would delete messages of the original."
	case f.State == bucketowner.StateClosed:
		p.Code, p.Severity = wire.ProblemGateClosed, wire.SeverityError
		p.Cause = effect + "is closed" + reason + "." + f.Triggers.describe()
		if f.HoldsDeliveries {
			p.Cause += " Its triggers, SNS deliveries and outboxes are held back."
		}
		p.Action = "If this deployment is a copy, do not take over this bucket: that would delete messages of the original. " + f.isolationAdvice() +
			"Give a lasting copy its own bucket: stop it, copy all objects into a new bucket, run spillway takeover with --bucket NEW, and start it with that bucket. " +
			"Only if it is the original or replaces it, stop every other deployment that has this bucket, and take over with the command as shown."
	case f.State == bucketowner.StateWaiting && waited > gateWaitLimit:
		p.Code, p.Severity = wire.ProblemGateWaiting, wire.SeverityWarning
		p.Cause = effect + "has been waiting for " + FormatDuration(waited) + reason + "."
		p.Action = "Find out why the database keeps restarting or failing over, and look for errors in the log of the server that leads. " +
			"If you are sure that this deployment is not a copy, a takeover ends the wait."
	default:
		return nil
	}
	p.Command = f.Command
	if scope != "" {
		p.Action, p.Command = "Tell the operator of the deployment.", ""
		if len(f.Triggers.First) > 0 {
			p.Action, p.Command = p.Action+" If it is a copy, pause each trigger that must not fire.", f.Triggers.First[0].pauseCommand()
		}
	}
	return p
}

// isolationAdvice returns the sentences that say how to keep a copy from affecting other systems.
func (f *GateFacts) isolationAdvice() (advice string) {
	if len(f.Triggers.First) > 0 {
		advice = fmt.Sprintf("Pause each trigger that must not fire, as in: %s. ", f.Triggers.First[0].pauseCommand())
	}
	if f.HasOutboxes && !f.HoldsDeliveries {
		advice += "Make sure that this server does not drain an outbox of the original, which would never get those messages. "
	}
	return advice
}

// describe returns the sentences that name the triggers, each with a space before it.
func (t *ExternalTriggers) describe() (text string) {
	var names []string
	for _, trigger := range t.First {
		names = append(names, fmt.Sprintf("%s/%s (%s)", trigger.Topic, trigger.Subscription, trigger.Kind))
	}
	if more := t.Count - len(t.First); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	if len(names) > 0 {
		text = " These triggers still fire: " + strings.Join(names, ", ") + "."
	}
	if t.Incomplete {
		text += " Not all topics were searched for triggers; spillway trigger list shows them all."
	}
	return text
}

func (t ExternalTrigger) pauseCommand() string {
	return commandLine("pause", []string{t.Topic, t.Subscription})
}

// GateMonitor reports the deletion gate from the status that its store has recorded, so it needs no access to the bucket. While
// the gate is not closed, it makes at most one read a minute. It is safe for concurrent use. A nil GateMonitor stands for storage
// without a bucket, and reports nothing.
type GateMonitor struct {
	service     *Service
	clock       queue.Clock
	hasOutboxes func() bool

	status   atomic.Pointer[timed[bucketowner.Status]]
	triggers lru.Cache[record.Scope, timed[ExternalTriggers]]
}

// timed is a value with the time at which it was read.
type timed[T any] struct {
	value T
	at    queue.Millis
}

// NewGateMonitor returns a monitor for the store of s. hasOutboxes reports whether the process drains outboxes, and may be nil.
func NewGateMonitor(s *Service, clock queue.Clock, hasOutboxes func() bool) *GateMonitor {
	return &GateMonitor{service: s, clock: clock, hasOutboxes: hasOutboxes, triggers: lru.New[record.Scope, timed[ExternalTriggers]](cachedScopes)}
}

// Status returns the status of the gate. If the store fails, it returns the last known status, so that an alert does not end, or
// else the zero value.
func (m *GateMonitor) Status(ctx context.Context) (status bucketowner.Status) {
	if m == nil {
		return status
	}
	now := m.clock.Millis()
	if last := m.status.Load(); last != nil {
		status = last.value
		if now.Sub(last.at).Abs() < gateMaxAge {
			return status
		}
	}
	ctx, cancel := context.WithTimeout(ctx, gateTimeout)
	defer cancel()
	current, err := bucketowner.ReadStatus(ctx, m.service.Meta)
	if err != nil {
		return status
	}
	m.status.Store(&timed[bucketowner.Status]{current, now})
	return current
}

// Problems returns the gate's problem, if it has one, with the triggers of the topics in a scope.
func (m *GateMonitor) Problems(ctx context.Context, scope record.Scope) []wire.Problem {
	return m.problems(ctx, scope, true)
}

// BriefProblems is like Problems for a caller without a scope, but does not search for triggers. It is for metrics.
func (m *GateMonitor) BriefProblems(ctx context.Context) []wire.Problem {
	return m.problems(ctx, "", false)
}

func (m *GateMonitor) problems(ctx context.Context, scope record.Scope, withTriggers bool) []wire.Problem {
	if m == nil {
		return nil
	}
	f := GateFacts{Status: m.Status(ctx), Now: m.clock.Millis(), HasOutboxes: m.hasOutboxes != nil && m.hasOutboxes()}
	if f.State == bucketowner.StateClosed { // the stored status lags behind
		f.HoldsDeliveries = len(m.service.HoldProblems(ctx, scope)) > 0
	}
	if withTriggers && f.NeedsTriggers() {
		f.Triggers = m.externalTriggers(ctx, scope, f.Now)
	}
	if p := f.Problem(scope); p != nil {
		return []wire.Problem{*p}
	}
	return nil
}

func (m *GateMonitor) externalTriggers(ctx context.Context, scope record.Scope, now queue.Millis) ExternalTriggers {
	if last, ok := m.triggers.Get(scope); ok && now.Sub(last.at).Abs() < triggersMaxAge {
		return last.value
	}
	limited, cancel := context.WithTimeout(ctx, gateTimeout)
	defer cancel()
	found := m.service.ExternalTriggers(limited, scope)
	if ctx.Err() == nil { // a canceled request must not shorten the list of the next one
		m.triggers.Add(scope, timed[ExternalTriggers]{found, now})
	}
	return found
}
