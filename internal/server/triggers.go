package server

import (
	"cmp"
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/transport/target"
)

// dispatching runs a server's triggers.
type dispatching struct {
	targets *target.Targets
	calls   *prometheus.HistogramVec
	grace   time.Duration
	// done is closed when all calls have ended, and their messages are settled.
	done chan struct{}
}

func newDispatching(o *Options, url string) *dispatching {
	allowed := o.Triggers
	allowed.BaseURL = cmp.Or(allowed.BaseURL, o.BaseURL, url)
	d := &dispatching{targets: target.New(allowed), grace: allowed.StopGrace, done: make(chan struct{})}
	d.calls = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "spillway_trigger_call_duration_seconds", Help: "Calls of targets by this process, by whether none, some or all of their messages failed.",
		Buckets: []float64{.005, .025, .1, .25, 1, 2.5, 10, 30, 120, 600},
	}, []string{"failed"})
	return d
}

func (d *dispatching) hooks() trigger.Hooks {
	return trigger.Hooks{Check: d.targets.Check, OnCall: d.called, Target: d.targets.Target, StopGrace: d.grace}
}

func (d *dispatching) called(c trigger.Call) {
	failed := "some"
	switch c.Failed {
	case 0:
		failed = "none"
	case c.Messages:
		failed = "all"
	}
	d.calls.WithLabelValues(failed).Observe(c.Duration.Seconds())
}

func (d *dispatching) run(ctx context.Context, triggers *trigger.Service) {
	defer close(d.done)
	defer d.targets.Close()
	triggers.Run(ctx)
}

func (w series) trigger(h *trigger.Health) {
	if h == nil {
		return
	}
	w.put("spillway_trigger_last_success_timestamp_seconds", "When a call of the target last succeeded; 0 if none has.", float64(h.LastSuccess)/1000)
	w.put("spillway_trigger_last_error_timestamp_seconds", "When a call of the target last failed; 0 if none has.", float64(h.LastFailure)/1000)
	w.put("spillway_trigger_consecutive_failures", "Calls of the target that failed since the last success.", float64(h.Failures))
	w.put("spillway_trigger_lag_seconds", "How long the oldest message that could be delivered has waited.", h.Lag.Seconds())
}
