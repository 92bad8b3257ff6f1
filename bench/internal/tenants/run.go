package tenants

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/driver"
	"github.com/spillway-mq/spillway/bench/internal/peer"
)

const (
	paddingBytes = 1000
	// storeBatch is the number of a backlog's jobs that the sender gets at once.
	storeBatch   = 1000
	pollInterval = 50 * time.Millisecond
	// patience is the longest wait, in seconds, for the first job, for the last one beside a flood, and for the last acknowledgement.
	patience = 30
	// settleTime is how long a run with jobs left waits, in seconds, for the acknowledgements of the others.
	settleTime = 1
	// maxStartTime ends the wait, in seconds, for workers that poll and so never become idle.
	maxStartTime = 5
	// setUpTime limits what a run spends besides its measurement, so that it cannot hang.
	setUpTime = 5 * time.Minute
)

// run is one load on an empty server.
type run struct {
	load    Load
	jobs    []job
	server  *peer.FleetServer
	sender  *driver.Driver
	workers []*driver.Driver
}

// Run starts a system and applies a load. It fails unless every job is accounted for, and every tenant has kept its limit or order.
func Run(ctx context.Context, programs *driver.Programs, system *System, l Load, o peer.StartOptions) (Figures, error) {
	if system.Unlimited {
		l = l.Unlimited()
	}
	ctx, cancel := context.WithTimeout(ctx, l.Cap+setUpTime)
	defer cancel()
	server, err := system.start(ctx, o)
	if err != nil {
		return Figures{}, err
	}
	defer server.Stop()
	r := &run{load: l, jobs: schedule(l), server: server}
	tuning := system.tuned(l)
	settings := map[string]any{
		"url": server.URL, "padding": paddingBytes, "work": l.Work.Seconds(), "handlers": l.Handlers, "limit": l.Limit, "ordered": l.Ordered,
		"flood": l.FloodJobs, "loops": tuning.Loops, "partitions": tuning.Partitions,
	}
	program := programs.Program(system.driver)
	if r.sender, err = driver.Start(ctx, program, settings, filepath.Join(o.Dir, "send.log"), "send"); err != nil {
		return Figures{}, err
	}
	defer r.sender.Stop()
	// The sender creates the queue before any worker opens it.
	ready, err := ask(r.sender, request{Ask: askVersion})
	if err != nil {
		return Figures{}, err
	}
	for i := range l.Workers {
		worker, err := driver.Start(ctx, program, settings, filepath.Join(o.Dir, fmt.Sprint("work", i, ".log")), "work")
		if err != nil {
			return Figures{}, err
		}
		defer worker.Stop() //nolint:gocritic // the workers live until the run ends
		r.workers = append(r.workers, worker)
	}
	f, err := r.measure(ctx)
	f.Version = ready.Version
	return f, err
}

func (r *run) measure(ctx context.Context) (Figures, error) {
	backlog, steady := r.jobs, []job(nil)
	if r.load.Rate > 0 {
		backlog, steady = r.jobs[:r.load.FloodJobs], r.jobs[r.load.FloodJobs:]
	}
	for batch := range slices.Chunk(backlog, storeBatch) {
		if _, err := ask(r.sender, request{Ask: askStore, Jobs: batch}); err != nil {
			return Figures{}, err
		}
	}
	if _, err := r.askWorkers(askVersion); err != nil {
		return Figures{}, err
	}
	// The disk may still be busy with the new database, and with the deletions of the previous run.
	syscall.Sync()
	if len(backlog) == 0 {
		if err := r.startIdle(ctx); err != nil {
			return Figures{}, err
		}
	}
	before, err := r.used(ctx)
	if err != nil {
		return Figures{}, err
	}
	seen, err := r.observe(ctx, steady)
	if err != nil {
		return Figures{}, err
	}
	left, err := checkJournal(r.load, r.jobs, seen.journal)
	if err != nil {
		return Figures{}, err
	}
	if err := r.checkQueue(ctx, left); err != nil {
		return Figures{}, err
	}
	seen.use = seen.use.since(before)
	return figures(r.load, r.jobs, seen, left), nil
}

// startIdle starts the workers of an empty queue, and waits until they use next to no CPU. Otherwise the start of many processes would take
// much of a short run.
func (r *run) startIdle(ctx context.Context) error {
	if _, err := r.askWorkers(askWork); err != nil {
		return err
	}
	var last time.Duration
	idlePolls := 0
	return poll(ctx, now()+maxStartTime, func() (bool, error) {
		cpu, err := r.workersCPU()
		idlePolls++
		if cpu-last > pollInterval/50 {
			idlePolls = 0
		}
		last = cpu
		return idlePolls == 5, err
	})
}

// observe starts the workers if there is a backlog, and then the steady submits. It returns when the jobs are done or the time is over.
func (r *run) observe(ctx context.Context, steady []job) (seen observation, err error) {
	seen.launch = now()
	if len(steady) < len(r.jobs) {
		if _, err := r.askWorkers(askWork); err != nil {
			return seen, err
		}
		if seen.begin, err = r.awaitFirst(ctx); err != nil {
			return seen, err
		}
	}
	submits := make(chan error, 1)
	var submitted reply
	if len(steady) == 0 {
		submits <- nil
	} else {
		seen.begin = now()
		go func(q request) { submits <- r.sender.Call(q, &submitted) }(request{Ask: askSubmit, Jobs: steady, Begin: seen.begin})
	}
	if err := r.awaitEnd(ctx, seen.begin); err != nil {
		return seen, err
	}
	frozen, err := r.askWorkers(askFreeze)
	if err != nil {
		return seen, err
	}
	for _, worker := range frozen {
		seen.journal = append(seen.journal, worker.Journal...)
	}
	if seen.use, err = r.used(ctx); err != nil {
		return seen, err
	}
	err = <-submits
	seen.submitted = submitted.Submitted
	return seen, err
}

// awaitFirst returns the time at which the first handler started.
func (r *run) awaitFirst(ctx context.Context) (first float64, err error) {
	err = poll(ctx, now()+patience, func() (bool, error) {
		replies, err := r.askWorkers(askProgress)
		for _, worker := range replies {
			if worker.First > 0 && (first == 0 || worker.First < first) {
				first = worker.First
			}
		}
		return first > 0, err
	})
	if err == nil && first == 0 {
		err = fmt.Errorf("no job has started within %d seconds", patience)
	}
	return first, err
}

// awaitEnd waits until the cap, or until all jobs but those of the flood have ended.
func (r *run) awaitEnd(ctx context.Context, begin float64) error {
	deadline := begin + r.load.Cap.Seconds()
	if r.load.FloodJobs > 0 {
		// The percentiles need the jobs that wait longest.
		deadline += patience
	}
	return poll(ctx, deadline, func() (bool, error) {
		replies, err := r.askWorkers(askProgress)
		ended := 0
		for _, worker := range replies {
			ended += worker.Ended
		}
		return ended >= len(r.jobs)-r.load.FloodJobs, err
	})
}

// checkQueue verifies that the system still has the jobs that have not ended, and is empty if there are none.
// It may have more, because pg-boss acknowledges only whole batches.
func (r *run) checkQueue(ctx context.Context, left int) error {
	deadline := now() + patience
	if left > 0 {
		deadline = now() + settleTime
	}
	var queue reply
	err := poll(ctx, deadline, func() (_ bool, err error) {
		queue, err = ask(r.sender, request{Ask: askUnfinished})
		return queue.Unfinished <= left, err
	})
	if err == nil && (queue.Unfinished < left || left == 0 && queue.Unfinished > 0) {
		err = fmt.Errorf("the queue has %d jobs, but %d have not run to their end", queue.Unfinished, left)
	}
	return err
}

// poll calls done until it returns true or an error, or until the deadline.
func poll(ctx context.Context, deadline float64, done func() (bool, error)) error {
	for {
		if ok, err := done(); ok || err != nil || now() >= deadline {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pollInterval):
		}
	}
}

func ask(d *driver.Driver, q request) (r reply, err error) {
	err = d.Call(q, &r)
	return r, err
}

// askWorkers asks all workers at once, so that they start and freeze together.
func (r *run) askWorkers(what string) ([]reply, error) {
	replies, errs := make([]reply, len(r.workers)), make([]error, len(r.workers))
	var calls sync.WaitGroup
	for i, worker := range r.workers {
		calls.Go(func() { replies[i], errs[i] = ask(worker, request{Ask: what}) })
	}
	calls.Wait()
	return replies, errors.Join(errs...)
}
