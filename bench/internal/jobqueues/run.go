package jobqueues

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/driver"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/result"
)

// The names of the workloads.
const (
	RoundTrip    = "round-trip"
	RoundTrip32  = "round-trip-32"
	RoundTrip200 = "round-trip-200"
	Drain        = "drain"
	OneCaller    = "one-caller"
	ManyCallers  = "many-callers"
)

const (
	paddingBytes = 1000
	concurrency  = 100
	workSeconds  = 0.01
	// Every failEvery-th job fails its first attempt.
	failEvery = 100
	// runTimeout ends a run that hangs.
	runTimeout = 3 * time.Minute
	// pollInterval is long because counting the backlog puts load on the system under test.
	pollInterval = 250 * time.Millisecond
)

// phase is a load whose first seconds are a warm-up.
type phase struct {
	workload string
	load
	warmUp float64
}

// run is one system on an empty server.
type run struct {
	system   *System
	scale    float64
	journal  string
	start    func(role string) (*driver.Driver, error)
	sender   *driver.Driver
	version  string
	measured []result.Run
}

// Run starts a system, and returns a result for each workload. It fails unless every job is accounted for. scale multiplies all durations.
func Run(ctx context.Context, drivers *driver.Programs, system *System, o peer.StartOptions, scale float64) ([]result.Run, error) {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	// The disk may still be busy with the writes and deletions of the previous run.
	syscall.Sync()
	s, err := system.start(ctx, o)
	if err != nil {
		return nil, err
	}
	defer s.stop()
	r := &run{system: system, scale: scale, journal: filepath.Join(o.Dir, "journal")}
	if err := os.WriteFile(r.journal, nil, 0o600); err != nil {
		return nil, err
	}
	settings := map[string]any{
		"url": s.url, "journal": r.journal, "padding": paddingBytes, "concurrency": concurrency, "work": workSeconds,
		"fail_every": failEvery, "acks_late": system.acksLate,
	}
	r.start = func(role string) (*driver.Driver, error) {
		return driver.Start(ctx, drivers.Program(system.driver), settings, filepath.Join(o.Dir, role+".log"), role)
	}
	if r.sender, err = r.start("send"); err != nil {
		return nil, err
	}
	defer r.sender.Stop()
	if err := r.measure(ctx); err != nil {
		return nil, err
	}
	return r.measured, nil
}

func (r *run) measure(ctx context.Context) error {
	// The round trips come first, so that they find empty tables. They also warm up the sender: Node.js needs some thousand calls to compile a send.
	if r.system.Floor {
		return r.measureRoundTrips(ctx, phase{RoundTrip, load{1, 3.5, true}, 2})
	}
	err := r.measureRoundTrips(ctx,
		phase{RoundTrip200, load{200, 4, true}, 2}, phase{RoundTrip32, load{32, 2.5, true}, 0.5}, phase{RoundTrip, load{1, 2, true}, 0.5})
	if err != nil {
		return err
	}
	sent := 0
	for _, p := range []phase{{OneCaller, load{1, 1.5, false}, 0.5}, {ManyCallers, load{32, 1.5, false}, 0.5}} {
		rep, err := r.measureCalls(p)
		if err != nil {
			return err
		}
		sent += len(rep.Calls)
		if rep.Unfinished != sent {
			return fmt.Errorf("after %s, the queue has %d jobs, want %d", p.workload, rep.Unfinished, sent)
		}
	}
	return r.measureDrain(ctx, sent)
}

func (r *run) apply(l load) (rep report, err error) {
	err = r.sender.Call(l, &rep)
	return rep, err
}

func (r *run) measureCalls(p phase) (report, error) {
	p.Seconds *= r.scale
	rep, err := r.apply(p.load)
	if err != nil {
		return rep, err
	}
	r.version = rep.Version
	r.record(callRate(rep.Calls, p.load, p.warmUp*r.scale), p.workload)
	return rep, nil
}

func (r *run) measureRoundTrips(ctx context.Context, phases ...phase) error {
	// The first report shows that the queue exists, and the first round trip that the worker runs.
	if _, err := r.apply(load{}); err != nil {
		return err
	}
	worker, err := r.start("work")
	if err != nil {
		return err
	}
	defer worker.Stop()
	if _, err := r.apply(load{Callers: 1, Awaited: true}); err != nil {
		return err
	}
	for _, p := range phases {
		if _, err := r.measureCalls(p); err != nil {
			return err
		}
	}
	return r.awaitFinished(ctx)
}

func (r *run) measureDrain(ctx context.Context, sent int) error {
	worker, err := r.start("work")
	if err != nil {
		return err
	}
	defer worker.Stop()
	if err := r.awaitFinished(ctx); err != nil {
		return err
	}
	journal, err := readJournal(r.journal, sent)
	if err != nil {
		return err
	}
	r.record(drainRate(journal, sent), Drain)
	return nil
}

// awaitFinished waits until the system has no unfinished job.
func (r *run) awaitFinished(ctx context.Context) error {
	for size := int64(0); ; {
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for the worker: %w", ctx.Err())
		case <-time.After(pollInterval):
		}
		// The system is asked only while the journal does not grow, so that the question does not slow the worker.
		info, err := os.Stat(r.journal)
		if err != nil {
			return err
		}
		if info.Size() != size {
			size = info.Size()
			continue
		}
		if rep, err := r.apply(load{}); err != nil || rep.Unfinished == 0 {
			return err
		}
	}
}

func (r *run) record(measured result.Run, workload string) {
	measured.Workload, measured.Peer, measured.Scale, measured.Version, measured.Status = workload, r.system.Name, r.scale, r.version, result.OK
	r.measured = append(r.measured, measured)
}
