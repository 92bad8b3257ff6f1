package cost

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// idleTopics is the number of topics in the measured deployment. Each has a subscription and a trigger.
	idleTopics = 10
	// leaderLifetime is the number of ticks after which Lambda is assumed to replace the leader's instance. It matters
	// because a new instance visits every topic that has unfinished messages.
	leaderLifetime = 120
	// compactorMeasured is the number of the compactor's runs from one sweep to the next.
	compactorMeasured = 72
	// compactorCheckInterval is how often the leader checks that the compactor keeps up, as in functions/internal/host.
	compactorCheckInterval = 15 * time.Minute
	// A measurement of polls covers idleMeasured of them, which follow idleWarmup unmeasured ones.
	idleMeasured = 60
	idleWarmup   = 30
)

// idleUsage is the usage of leader runs without traffic and with old dead letters, and that of compactor
// runs, empty claims and the reads of a long poll.
type idleUsage struct {
	leader, deadLetterLeader, compactor, poll, wait *FunctionUsage
	leaderLog, deadLetterLog, compactorLog          *runLog
	// gate is the deletion gate's share of compactor.
	gate *FunctionUsage
}

// idleRuns measures a deployment whose topics have no traffic.
func idleRuns(ctx context.Context, s Stack) (u idleUsage, err error) {
	v, err := idleDeployment(ctx)
	if err != nil {
		return u, err
	}
	u.leaderLog, u.compactorLog = newRunLog("leader", s), newRunLog("compactor", s)
	u.leader, err = v.measureRuns(v.function(), time.Minute, leaderLifetime, func(f *function) error {
		return f.tick(ctx, s, u.leaderLog)
	})
	if err != nil {
		return u, err
	}
	if err := v.compactorRun(ctx, v.function(), newRunLog("compactor", s)); err != nil { // claims the bucket
		return u, err
	}
	u.compactor, err = v.measureRuns(v.compact, 5*time.Minute, compactorMeasured, func(f *function) error {
		return v.compactorRun(ctx, f, u.compactorLog)
	})
	if err != nil {
		return u, err
	}
	u.gate = &FunctionUsage{Meter: v.compact.gateMeter.Snapshot()}
	claim := func(f *function) error {
		f.usage.Calls++
		_, err := f.Consume.Claim(ctx, consume.ClaimRequest{Topic: "topic-0", Subscription: "s"})
		return err
	}
	if u.poll, err = v.measure(v.consume, pollEvery*time.Second, idleWarmup, idleMeasured, claim); err != nil {
		return u, err
	}
	if u.wait, err = v.measure(v.consume, longPoll*time.Second/longPollReads, idleWarmup, idleMeasured, claim); err != nil {
		return u, err
	}
	if err := v.addOldDeadLetter(ctx); err != nil {
		return u, err
	}
	u.deadLetterLog = newRunLog("leader", s)
	u.deadLetterLeader, err = v.measureRuns(v.function(), time.Minute, leaderLifetime, func(f *function) error {
		return f.tick(ctx, s, u.deadLetterLog)
	})
	return u, err
}

// addOldDeadLetter adds a topic and its dead-letter topic, whose subscription holds a message that is two days old.
func (v *simulation) addOldDeadLetter(ctx context.Context) error {
	const source, dead = "source", "dead"
	if _, err := v.createSubscribed(ctx, dead, topics.Config{}, "s", topics.SubscriptionConfig{}); err != nil {
		return err
	}
	if _, err := v.createSubscribed(ctx, source, topics.Config{}, "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: dead}); err != nil {
		return err
	}
	if _, err := v.unmetered.Produce.Produce(ctx, produce.Request{Topic: source, Messages: []produce.Message{{}}}); err != nil {
		return err
	}
	for range 2 { // the second claim finds that the first has expired, and moves the message
		if _, err := v.unmetered.Consume.Claim(ctx, consume.ClaimRequest{Topic: source, Subscription: "s"}); err != nil {
			return err
		}
		v.now = v.now.Add(48 * time.Hour)
	}
	return v.settleLeader(ctx)
}

// idleDeployment returns a deployment whose topics were created an hour ago.
func idleDeployment(ctx context.Context) (*simulation, error) {
	v := newSimulation(Workload{Batch: 1, Size: 1, Segments: 1, Rate: 1})
	for i := range idleTopics {
		sub, err := v.createSubscribed(ctx, fmt.Sprintf("topic-%d", i), topics.Config{}, "s", topics.SubscriptionConfig{})
		if err == nil {
			err = v.addTrigger(ctx, sub, trigger.Config{Function: "handler", BatchSize: 1})
		}
		if err != nil {
			return nil, err
		}
	}
	v.now = v.now.Add(time.Hour)
	if err := v.settleLeader(ctx); err != nil {
		return nil, err
	}
	return v, nil
}

// settleLeader runs an unbilled leader until it has completed its first scan, and the new topics have become quiet.
func (v *simulation) settleLeader(ctx context.Context) error {
	_, err := v.measureRuns(v.function(), time.Minute, 10, func(f *function) error { return f.tick(ctx, Stack{}, newRunLog("leader", Stack{})) })
	return err
}

// tick takes the steps of a scheduled run of the leader function.
func (f *function) tick(ctx context.Context, s Stack, log *runLog) error {
	var scaled scale.Report
	report, err := f.Maintenance.Run(ctx, maintenance.Options{CheckInterval: 30 * time.Second, Tasks: map[queue.TopicID]maintenance.Task{
		activity.Schedules: func(ctx context.Context) (queue.Millis, error) {
			report, err := f.Schedules.Tick(ctx)
			return report.Next, err
		},
		activity.Requests: func(ctx context.Context) (_ queue.Millis, err error) {
			scaled, err = f.Scale.Run(ctx)
			return 0, err
		},
	}})
	if now := f.Maintenance.Clock(); err == nil && now.Sub(f.compactorCheckedAt) >= compactorCheckInterval {
		f.compactorCheckedAt = now
		_, err = f.Compact.Overdue(ctx, maintenance.CompactorOverdueAfter)
	}
	return errors.Join(err,
		log.write(emf.Run{Part: true, What: emf.Changed, Done: scaled.Splits + scaled.Merges}),
		log.write(emf.Run{What: emf.Promoted, Done: report.Promoted, Age: f.Overview.Summary().Oldest, HasAge: true}))
}

// compactorRun takes the steps of a run of the compactor function.
func (v *simulation) compactorRun(ctx context.Context, f *function, log *runLog) error {
	owner := bucketowner.Stores{Meta: f.meter.Meta(f.table), Blob: f.meter.Blob(f.bucket), Clock: v.clock, Table: "table"}
	claimErr := owner.Claim(ctx)
	_, gateErr := f.Gate.Maintain(ctx)
	report, runErr := f.Compact.Run(ctx)
	swept, sweepErr := f.Compact.Sweep(ctx)
	return errors.Join(claimErr, gateErr, runErr, sweepErr, log.write(emf.Run{What: emf.Deleted, Done: report.Deleted + swept}))
}

// runLog counts the bytes and the distinct metrics that the scheduled runs of a function log.
type runLog struct {
	function string
	bulk     bool
	bytes    int64
	metrics  map[string]bool
}

func newRunLog(function string, s Stack) *runLog {
	return &runLog{function: function, bulk: s.BulkMetrics, metrics: make(map[string]bool)}
}

func (l *runLog) write(r emf.Run) error {
	r.At, r.Table, r.Function = time.Unix(1_800_000_000, 0), tableName, l.function
	line := r.Line()
	if l.bulk {
		line = r.SparseLine()
	}
	if len(line) == 0 {
		return nil
	}
	l.bytes += int64(len(line))
	var declared struct {
		AWS struct {
			CloudWatchMetrics []struct{ Metrics []struct{ Name string } }
		} `json:"_aws"`
	}
	err := json.Unmarshal(line, &declared)
	for _, directive := range declared.AWS.CloudWatchMetrics {
		for _, m := range directive.Metrics {
			l.metrics[m.Name] = true
		}
	}
	return err
}

// measure runs a function at intervals and returns the total usage of the n runs that follow warmup unmeasured ones.
func (v *simulation) measure(f *function, interval time.Duration, warmup, n int, run func(*function) error) (*FunctionUsage, error) {
	if _, err := v.measureRuns(f, interval, warmup, run); err != nil {
		return nil, err
	}
	return v.measureRuns(f, interval, n, run)
}

// measureRuns runs a function n times at intervals and returns the total usage of these runs.
func (v *simulation) measureRuns(f *function, interval time.Duration, n int, run func(*function) error) (*FunctionUsage, error) {
	before := f.used()
	for range n {
		v.now = v.now.Add(interval)
		if err := run(f); err != nil {
			return nil, err
		}
	}
	u := f.used()
	u.Meter = u.Meter.Sub(before.Meter)
	u.Calls -= before.Calls
	return &u, nil
}
