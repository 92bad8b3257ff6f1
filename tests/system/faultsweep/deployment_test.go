package faultsweep

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	// timeout is the time of one attempt of a request, and of one run of a job. A fault that uses it up must leave a client
	// enough of the tolerance to retry and to poll.
	timeout = 20 * time.Second
	// A client's pauses between attempts are those of the SDKs.
	firstRetryDelay, maxRetryDelay = 50 * time.Millisecond, 5 * time.Second
)

// deployment is the processes of a run. They share one plan, so a crash ends all of them.
type deployment struct {
	sys     *testsys.System
	profile system.Profile
	plan    *fault.Plan
	// processes take turns at serving requests. There are two if the profile allows it, so that some caches are stale.
	processes []*testsys.Process
	stop      func()
	// attempts counts the attempts of requests and the runs of jobs.
	attempts int
	writes   writeLog
	// beforeWrite, unless nil, is called with each op that is about to reach the store.
	beforeWrite func(meta.Op)
	// onCrash is called when an attempt has ended in a crash.
	onCrash func()
}

func newDeployment(t *testing.T, stores *teststore.Stores, bodies *bodyLedger, plan *fault.Plan, deps system.Deps) *deployment {
	d := &deployment{profile: deps.Profile, plan: plan}
	interleave := meta.Listener{BeforeWrite: func(_ context.Context, w meta.Write) error {
		for op := range w.Ops() {
			if d.beforeWrite != nil {
				d.beforeWrite(op)
			}
		}
		return nil
	}}
	// Faults are injected above these wrappers, which therefore see what really reaches the stores.
	deps.Meta = meta.Observe(stores.Records, interleave, bodies.listener(t), d.writes.listener())
	deps.Blob = watchedObjects{blobtest.Checked(t, stores.Objects), t, bodies}
	deps.OnlyProcess = !deps.Profile.Shared
	d.sys = testsys.New(stores, deps)
	d.start()
	return d
}

// start starts new processes. A server retries the reverts that its requests could not finish, and a Lambda function does not.
func (d *deployment) start() {
	ctx, cancel := context.WithCancel(d.sys.T.Context())
	var running sync.WaitGroup
	startProcess := func() *testsys.Process {
		if d.profile.ProcessPerRequest {
			return d.sys.NewProcess(testsys.WithFaults(d.plan))
		}
		reverts := consume.NewRevertQueue()
		p := d.sys.NewProcess(testsys.WithFaults(d.plan), func(deps *system.Deps) { deps.Reverts = reverts })
		running.Go(func() { reverts.Run(ctx, func() *consume.Service { return p.Consume }) })
		return p
	}
	d.processes = []*testsys.Process{startProcess()}
	if d.profile.Shared {
		d.processes = append(d.processes, startProcess())
	}
	d.stop = func() {
		cancel()
		running.Wait()
	}
}

// close stops the processes that are running by then.
func (d *deployment) close() { d.stop() }

// endFaults ends the part of a scenario whose calls fail. Its evidence must be complete by then.
func (d *deployment) endFaults() {
	d.plan.Heal()
	d.writes.close()
}

func (d *deployment) metFault() bool { return len(d.plan.Fired()) > 0 }

// withoutFaults runs f, whose calls other scenarios cover, in a separate process.
func (d *deployment) withoutFaults(f func()) {
	processes := d.processes
	d.processes = []*testsys.Process{d.sys.Process}
	f()
	d.processes = processes
}

// call is a request or a job.
type call func(ctx context.Context, p *testsys.Process) error

// caller is in the context of every call.
type caller struct {
	attempt   int
	isRequest bool
}

type callerKey struct{}

func callerOf(ctx context.Context) caller {
	c, _ := ctx.Value(callerKey{}).(caller)
	return c
}

// attempt makes one attempt of f. A process that crashes sends no response, whatever f returns, and is replaced.
func (d *deployment) attempt(isRequest bool, f call) error {
	d.attempts++
	ctx, cancel := fault.WithTimeout(context.WithValue(d.sys.T.Context(), callerKey{}, caller{d.attempts, isRequest}), timeout)
	defer cancel()
	err := f(ctx, d.processes[d.attempts%len(d.processes)])
	if !d.plan.Crashed() {
		return err
	}
	d.stop()
	d.plan.Heal()
	d.start()
	if d.onCrash != nil {
		d.onCrash()
	}
	return &queue.Error{Op: "request", Kind: queue.KindOutcomeUnknown, Message: "the process has crashed"}
}

// request repeats f after retryable errors, as an SDK does. It must succeed within the tolerance.
func (r *run) request(what string, f call) {
	r.t.Helper()
	began := time.Now()
	for pause := firstRetryDelay; ; pause = min(2*pause, maxRetryDelay) {
		err := r.attempt(true, f)
		if err == nil {
			return
		}
		if !queue.Retryable(err) || time.Since(began) > tolerance {
			r.t.Fatalf("%s fails for good after %s: %v", what, time.Since(began), err)
		}
		r.t.Logf("at %s, %s is retried: %v", r.since(time.Now()), what, err)
		time.Sleep(pause)
	}
}

// job runs f once. It may fail only if it has met the fault, and is then left to its next scheduled run.
func (r *run) job(what string, f call) {
	r.t.Helper()
	earlier := r.metFault()
	if err := r.attempt(false, f); err != nil && (earlier || !r.metFault()) {
		r.t.Fatalf("at %s, %s fails although the stores work: %v", r.since(time.Now()), what, err)
	}
}
