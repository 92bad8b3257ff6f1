package trigger_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// deployment is a fixture with a leader. Until start is called, all events are lost.
type deployment struct {
	*fixture
	profile system.Profile
	// interval is the time between two runs of the leader.
	interval time.Duration
	stop     func()
}

func inEachDeployment(t *testing.T, name string, sub topics.SubscriptionConfig, test func(*deployment)) {
	for kind, d := range map[string]deployment{
		"Lambda":     {profile: system.Lambda(), interval: time.Minute},
		"PostgreSQL": {profile: system.PostgreSQL(), interval: 5 * sec},
		"folder":     {profile: system.Embedded(), interval: time.Minute},
	} {
		t.Run(name+"/"+kind, func(t *testing.T) {
			simulate(t, setup{sub: sub}, func(f *fixture) {
				d.fixture, d.stop = f, func() {}
				f.setEventCopies(0)
				test(&d)
			})
		})
	}
}

// start replaces the process, which loses its timers and queued events.
func (d *deployment) start() {
	d.stop()
	d.setEventCopies(1)
	if d.profile.ProcessPerRequest {
		d.Restart()
		return
	}
	var triggers *trigger.Service
	d.Restart(func(deps *system.Deps) {
		deps.Profile = d.profile
		deps.Triggers.Wake = func(e trigger.Event) {
			d.locked(func() { d.events++ })
			triggers.Waker.Enqueue(e)
		}
	})
	triggers = d.Triggers
	ctx, cancel := context.WithCancel(d.ctx)
	done := make(chan struct{})
	d.goroutines.Go(func() {
		defer close(done)
		triggers.Run(ctx)
	})
	d.stop = func() { cancel(); <-done }
}

// lead runs the leader for some time, and returns the number of events in that time.
func (d *deployment) lead(duration time.Duration) (events int) {
	before := d.after(0).events
	options := maintenance.Options{CheckInterval: time.Minute, NoAlarms: !d.profile.ProcessPerRequest}
	for end := time.Now().Add(duration); time.Now().Before(end); d.after(min(d.interval, time.Until(end))) {
		d.Must(d.Maintenance.Run(d.ctx, options))
	}
	return d.after(0).events - before
}

// otherProcess returns a process whose events are lost.
func (d *deployment) otherProcess(options ...testsys.Option) *testsys.Process {
	return d.NewProcess(append(options, func(deps *system.Deps) { deps.Triggers.Wake = func(trigger.Event) {} })...)
}

// postpone sends a message, and makes it a retry that is an hour away.
func (d *deployment) postpone(m produce.Message) {
	d.produce(m)
	options := consume.ReleaseOptions{HasDelay: true, Delay: time.Hour, Reason: "failure of " + string(m.Key)}
	errs, err := d.Consume.Release(d.ctx, "t", "s", testsys.Receipts(d.Claim("t", "s", 1)), options)
	d.Must(err)
	d.Must(errs[0])
}

func (d *deployment) blockKey() {
	d.postpone(produce.Message{Key: []byte("k")})
	d.sendBodies(2, "k", "blocked")
}

func (d *deployment) blockKeyAcrossASplit() {
	d.blockKey()
	d.Must(d.Scale.Split(d.ctx, scale.SplitRequest{Topic: "t", Segment: d.Topic("t").Open[0].ID, Into: 2}))
	d.sendBodies(1, "k", "blocked")
}

func (d *deployment) fillLeaves() {
	for i := range 120 {
		d.postpone(produce.Message{Key: fmt.Append(nil, i)})
	}
	m := d.Topic("t")
	cur, err := d.Consume.Cursors.Read(d.ctx, record.CursorKey(m.Subscriptions["s"].ID, m.Open[0].ID))
	d.Must(err)
	d.want("has leaves", cur.Leaves.End != 0, true)
}

func (d *deployment) retarget(c trigger.Config) {
	d.Must(d.Triggers.Delete(d.ctx, "t", "s"))
	d.Must(d.Triggers.Put(d.ctx, "t", "s", c))
}

// waitingBacklogs leave only messages that wait for an hour.
var waitingBacklogs = map[string]struct {
	sub     topics.SubscriptionConfig
	prepare func(*deployment)
}{
	"failed call": {topics.SubscriptionConfig{Backoff: []time.Duration{time.Hour}}, func(d *deployment) {
		d.start()
		d.setHandler(failing)
		d.send(1)
		d.after(sec)
		d.setHandler(nil)
	}},
	"leaves":                 {topics.SubscriptionConfig{}, (*deployment).fillLeaves},
	"ordered":                {byKey, (*deployment).blockKey},
	"ordered with chains":    {byKey, func(d *deployment) { d.fillLeaves(); d.sendBodies(3, "*", "blocked") }},
	"ordered across a split": {byKey, (*deployment).blockKeyAcrossASplit},
	"fair across a split":    {topics.SubscriptionConfig{Ordering: record.OrderingKey, Fair: true}, (*deployment).blockKeyAcrossASplit},
	"forward":                {byKey, func(d *deployment) { d.retarget(trigger.Config{Topic: "dead"}); d.blockKey() }},
	"SNS subscriber": {topics.SubscriptionConfig{}, func(d *deployment) {
		d.retarget(trigger.Config{SNS: record.SNSSubscription{Protocol: "lambda", Endpoint: "arn:aws:lambda:us-east-1:000000000000:function:f"}})
		d.postpone(produce.Message{})
	}},
}

// wantQuietHour checks that the backlog wakes nothing, and is delivered an hour after began, although the process is replaced.
func (d *deployment) wantQuietHour(began time.Time) {
	d.t.Helper()
	waiting := d.remaining("t")
	d.start()
	d.lead(2*time.Minute + 17*sec)
	calls := d.Count(func() { d.want("events", d.lead(20*time.Minute), 0) })
	d.want("writes of a lease", calls.Ops("put trigger state"), 0)
	d.start()
	d.want("events after a restart", d.lead(time.Hour-trigger.Lookahead-time.Since(began)), 0)
	d.lead(time.Hour - sec - time.Since(began))
	d.want("messages just before the hour", d.remaining("t"), waiting)
	d.after(10 * sec)
	d.want("messages just after it", d.remaining("t"), 0)
}

func TestDistantRetryWakesNothingAndIsOnTime(t *testing.T) {
	for name, tc := range waitingBacklogs {
		inEachDeployment(t, name, tc.sub, func(d *deployment) {
			began := time.Now()
			tc.prepare(d)
			d.wantQuietHour(began)
		})
	}
	inEachDeployment(t, "Retry-After", topics.SubscriptionConfig{}, func(d *deployment) {
		began := time.Now()
		d.start()
		d.setHandler(overloadOnce(time.Hour))
		d.send(1)
		d.after(sec)
		d.send(1)
		d.wantQuietHour(began)
	})
}

func TestDistantRetryIsBroughtForwardWithoutAnEvent(t *testing.T) {
	for name, tc := range waitingBacklogs {
		inEachDeployment(t, name, tc.sub, func(d *deployment) {
			tc.prepare(d)
			d.start()
			d.lead(25 * time.Minute)
			d.Must(d.otherProcess().Backlog.ChangePending(d.ctx, backlog.PendingChange{Topic: "t", Subscription: "s", Action: backlog.ActionRetry, All: true}))
			d.lead(5 * sec)
			d.want("messages after the next run", d.remaining("t"), 0)
		})
	}
}

func TestDistantRetryHidesNoOtherWork(t *testing.T) {
	for name, sub := range subscriptions() {
		inEachDeployment(t, "new message/"+name, sub, func(d *deployment) {
			d.postpone(produce.Message{Key: []byte("k")})
			d.sendBodies(1, "other", "ready")
			d.start()
			d.lead(5 * sec)
			d.want("handled", d.after(0).handled, 1)
		})
	}
	inEachDeployment(t, "the retry expires", byKey, func(d *deployment) {
		d.postpone(produce.Message{Key: []byte("k"), TTL: 21 * time.Minute})
		d.sendBodies(1, "k", "blocked")
		d.start()
		d.lead(22 * time.Minute)
		d.want("handled", d.after(0).handled, 1)
	})
	inEachDeployment(t, "a long claim is released", topics.SubscriptionConfig{VisibilityTimeout: time.Hour}, func(d *deployment) {
		d.send(1)
		receipts := testsys.Receipts(d.Claim("t", "s", 1))
		d.start()
		d.want("events", d.lead(21*time.Minute), 0)
		d.Must(d.otherProcess().Consume.Release(d.ctx, "t", "s", receipts, consume.ReleaseOptions{HasDelay: true}))
		d.lead(5 * sec)
		d.want("handled", d.after(0).handled, 1)
	})
}

func TestTriggerIsWokenIfItsBacklogCannotBeRead(t *testing.T) {
	simulate(t, setup{sub: byKey}, func(f *fixture) {
		f.setEventCopies(0)
		(&deployment{fixture: f}).fillLeaves()
		f.sendBodies(1, "0", "blocked")
		m := f.Topic("t")
		for nth := 1; nth <= 4; nth++ { // the head, the cursor, the index of the leaves, and the keys
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Nth: nth, Fault: fault.CrashBefore})
			before := f.after(0).events
			next, err := f.NewProcess(testsys.WithFaults(plan)).Triggers.WakeWaiting(f.ctx, m, 0)
			f.want(fmt.Sprint("failed, events, next after call ", nth), []any{err != nil, f.after(0).events - before, next},
				[]any{true, 1, queue.MillisOf(time.Now())})
		}
	})
}
