package server

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/target"
)

// sharedStopGrace is the default of trigger.Hooks.StopGrace on shared storage. Other servers take over meanwhile, so waiting for
// running calls delays nothing. The whole stop must still fit into the 30 seconds that supervisors commonly allow.
const sharedStopGrace = 15 * time.Second

// triggerRunner runs a server's triggers and records their metrics.
type triggerRunner struct {
	targets *target.Targets
	calls   *prometheus.HistogramVec
	grace   time.Duration
	// managed is Access.managedScope of the current settings. It is nil until the API is installed.
	managed atomic.Pointer[record.Scope]
	// stop ends lifetime, after which running calls have only the grace period. A failover does not end it.
	lifetime context.Context //nolint:containedctx // the lifetime of the calls
	stop     context.CancelFunc
	// done is closed when all calls of targets have finished and their messages are settled.
	done chan struct{}
}

func (s *Server) newTriggerRunner() *triggerRunner {
	o := &s.options
	options := o.Triggers
	options.BaseURL = cmp.Or(options.BaseURL, o.baseURL(), s.url)
	options.SNSLinkURL = cmp.Or(options.SNSLinkURL, o.PublicURL)
	options.Account = cmp.Or(options.Account, o.AWSAccount)
	if o.Profile.Shared {
		options.StopGrace = cmp.Or(options.StopGrace, sharedStopGrace)
	}
	runner := &triggerRunner{targets: target.New(options), calls: s.metrics.triggerCalls, grace: options.StopGrace, done: make(chan struct{})}
	runner.lifetime, runner.stop = context.WithCancel(s.dispatching)
	return runner
}

func newTriggerCalls() *prometheus.HistogramVec {
	return prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "spillway_trigger_call_duration_seconds",
		Help:    "Calls of targets by this process, by whether none, some or all of their messages failed.",
		Buckets: []float64{.005, .025, .1, .25, 1, 2.5, 10, 30, 120, 600},
	}, []string{"failed"})
}

func (runner *triggerRunner) hooks() trigger.Hooks {
	return trigger.Hooks{
		Check: runner.targets.Check, ReadTimeout: runner.targets.ReadTimeout, Target: runner.targets.Target,
		OnCall: runner.observeCall, StopGrace: runner.grace, ManagedScope: runner.managedScope,
	}
}

func (runner *triggerRunner) managedScope() record.Scope {
	if scope := runner.managed.Load(); scope != nil {
		return *scope
	}
	return ""
}

func (runner *triggerRunner) observeCall(c trigger.Call) {
	failed := "some"
	switch c.Failed {
	case 0:
		failed = "none"
	case c.Messages:
		failed = "all"
	}
	runner.calls.WithLabelValues(failed).Observe(c.Duration.Seconds())
}

func (runner *triggerRunner) run(triggers *trigger.Service) {
	defer close(runner.done)
	defer runner.targets.Close()
	defer runner.stop()
	triggers.Run(runner.lifetime)
}
