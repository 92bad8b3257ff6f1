package results

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	// Most processes crash within maxLifetimeCalls store calls. Until then, about one call in failureOneIn fails.
	maxLifetimeCalls = 400
	failureOneIn     = 40
	// One process in longLivedOneIn lives that many times longer. A seal needs one that outlasts catalog.MapLease.
	longLivedOneIn = 10
	// sharedServers is the number of servers that share their stores.
	sharedServers = 3
	// tick is the longest time until a late write arrives, and until a crash is noticed.
	tick = 100 * time.Millisecond
	// The leader and the compactor run more often than in a deployment, so that they meet the load.
	leaderInterval, compactorInterval = 3 * time.Second, 10 * time.Second
	// idleInterval replaces these intervals while hours pass.
	idleInterval = 30 * time.Minute
)

var errCrashed = errors.New("the process has crashed")

// deployment has the processes of a profile, and replaces those that crash. As an http.RoundTripper it is their load balancer.
type deployment struct {
	*testsys.System
	ctx     context.Context
	profile system.Profile
	records meta.Store
	running tasks.Group
	// idleUntil is the end of the last idleFor, in Unix nanoseconds.
	idleUntil atomic.Int64

	mu        sync.Mutex // guards the fields below, and process.requests
	random    *rand.Rand
	processes []*process
	faulty    bool
	// crashes counts processes, and failures the other injected faults of the processes that have ended.
	crashes, failures int
}

type process struct {
	*testsys.Process
	api  http.Handler
	plan *fault.Plan
	// ctx ends after a crash.
	ctx      context.Context
	requests int
}

// newDeployment must be called in a bubble. Its processes have no faults until setFaulty is called.
func newDeployment(t *testing.T) *deployment {
	stores, profile := teststore.New(t, teststore.Options{RealTime: true}), testsys.Profile(t)
	d := &deployment{
		System: testsys.New(stores, system.Deps{Profile: profile, OnlyProcess: !profile.Shared}),
		ctx:    t.Context(), profile: profile, records: stores.Records, random: seed.Rand(t),
	}
	if profile.TuneForDynamoDB { // adds the conflicts of transactions
		d.records = storetimes.NewTable(stores.Records, storetimes.DynamoDB(), storetimes.PartitionUnits, storetimes.NewSource(seed.Value(t), 1))
	}
	// As in a deployment, the next run repeats what has failed.
	d.every(leaderInterval, func(p *process) { _, _ = p.Maintenance.Run(p.ctx, maintenance.Options{CheckInterval: time.Minute}) })
	d.every(compactorInterval, func(p *process) { _, _ = p.Compact.Run(p.ctx) })
	t.Cleanup(func() {
		_ = d.running.Wait(context.WithoutCancel(d.ctx))
		time.Sleep(time.Hour) // for the goroutines that the processes have detached
	})
	return d
}

func (d *deployment) every(interval time.Duration, run func(*process)) {
	d.running.Go(func() {
		for d.sleep(interval) {
			_ = d.onProcess(run) // a crash ends the run
		}
	})
}

// sleep separates two runs of a loop, and reports whether the test is still running.
func (d *deployment) sleep(interval time.Duration) bool {
	idle := min(idleInterval, time.Until(time.Unix(0, d.idleUntil.Load())))
	return backoff.Sleep(d.ctx, max(interval, idle)) == nil
}

// idleFor lets hours pass cheaply, and then deletes the expired records, as a real store would have.
func (d *deployment) idleFor(duration time.Duration) {
	d.idleUntil.Store(time.Now().Add(duration).UnixNano())
	time.Sleep(duration)
	d.Records.Sweep(now())
}

// setFaulty replaces all processes with ones that have faults, or none. It returns when the old ones have ended.
func (d *deployment) setFaulty(faulty bool) {
	d.mu.Lock()
	d.faulty = faulty
	old := slices.Clone(d.processes)
	d.mu.Unlock()
	for _, p := range old {
		p.plan.Crash()
	}
	for slices.ContainsFunc(old, d.isRunning) {
		time.Sleep(tick)
	}
}

func (d *deployment) isRunning(p *process) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Contains(d.processes, p)
}

// RoundTrip implements http.RoundTripper. A process that crashes sends no response.
func (d *deployment) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body == nil {
		r = r.Clone(r.Context())
		r.Body = http.NoBody
	}
	defer func() { _ = r.Body.Close() }()
	w := httptest.NewRecorder()
	if err := d.onProcess(func(p *process) { p.api.ServeHTTP(w, r.Clone(p.ctx)) }); err != nil {
		return nil, err
	}
	response := w.Result()
	response.Request = r
	return response, nil
}

func (d *deployment) onProcess(run func(*process)) error {
	p := d.acquire()
	if p == nil {
		return errCrashed
	}
	run(p)
	d.mu.Lock()
	defer d.mu.Unlock()
	p.requests--
	if p.plan.Crashed() {
		return errCrashed
	}
	return nil
}

// acquire chooses a process for a request. It returns nil while the only process of a deployment is being restarted.
func (d *deployment) acquire() *process {
	d.mu.Lock()
	defer d.mu.Unlock()
	usable := slices.DeleteFunc(slices.Clone(d.processes), func(p *process) bool {
		return p.plan.Crashed() || d.profile.ProcessPerRequest && p.requests > 0
	})
	var p *process
	switch {
	case d.ctx.Err() != nil, !d.profile.Shared && len(usable) < len(d.processes):
		return nil
	case len(usable) == 0, d.profile.Shared && !d.profile.ProcessPerRequest && len(usable) < sharedServers:
		p = d.startProcess()
	default:
		p = usable[d.random.IntN(len(usable))]
	}
	p.requests++
	return p
}

// startProcess is called with d.mu held.
func (d *deployment) startProcess() *process {
	// Each call takes time, so that the calls of different requests interleave.
	latency := time.Duration(1+d.random.IntN(3)) * time.Millisecond
	rules := append(d.drawFaults(), fault.Rule{Fault: fault.Delay})
	p := &process{plan: fault.NewPlan(fault.Options{Before: func(context.Context) { time.Sleep(latency) }}, rules...)}
	p.Process = d.NewProcess(testsys.WithMeta(d.records), testsys.WithFaults(p.plan))
	p.api = rest.New(p.System, rest.Deps{})
	var cancel context.CancelFunc
	p.ctx, cancel = context.WithCancel(d.ctx)
	d.processes = append(d.processes, p)
	d.running.Go(func() {
		for !p.plan.Crashed() && d.sleep(tick) {
			p.plan.Release()
		}
		cancel()
		p.Hub.Close()
		time.Sleep(tick) // for the calls in progress
		p.plan.Release()
		d.remove(p)
	})
	return p
}

func (d *deployment) drawFaults() []fault.Rule {
	if !d.faulty {
		return nil
	}
	failures := []fault.Fault{fault.FailBefore, fault.FailAfter, fault.FailAfter, fault.Throttle}
	if d.profile.Shared { // only a store behind a network gets a request late or twice
		failures = append(failures, fault.Late, fault.Repeat)
	}
	lifetime := 1 + d.random.IntN(maxLifetimeCalls)
	if d.random.IntN(longLivedOneIn) == 0 {
		lifetime *= longLivedOneIn
	}
	rules := []fault.Rule{{Nth: lifetime, Fault: []fault.Fault{fault.CrashBefore, fault.CrashAfter}[d.random.IntN(2)]}}
	for range lifetime / failureOneIn {
		rules = append(rules, fault.Rule{Nth: 1 + d.random.IntN(lifetime), Fault: failures[d.random.IntN(len(failures))]})
	}
	return rules
}

func (d *deployment) remove(p *process) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.processes = slices.DeleteFunc(d.processes, func(other *process) bool { return other == p })
	for _, call := range p.plan.Calls() {
		switch call.Fault {
		case fault.CrashBefore, fault.CrashAfter:
			d.crashes++
		case fault.None, fault.Delay:
		default:
			d.failures++
		}
	}
}

func (d *deployment) injected() (crashes, failures int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.crashes, d.failures
}
