package lambdasim

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// maxFunctionWork is the longest job that the user's function does itself. It hands a longer one to a container.
const maxFunctionWork = handlerTimeout - 30*time.Second

var errHandlerFailed = errors.New("the handler failed")

// jobFunction is the function of an asynchronous trigger, with its containers.
type jobFunction struct {
	*run
	client  *client.Client
	wrapper *client.LambdaHandler
}

// job is one attempt at a message.
type job struct {
	body    []byte
	work    time.Duration
	expires time.Time
	extend  func(ctx context.Context, timeout time.Duration) error
}

func (r *run) newJobFunction() *jobFunction {
	f := &jobFunction{run: r, client: r.Remote().Native()}
	var err error
	f.wrapper, err = client.NewLambdaHandler(f.client, f.handleJob, client.TargetOptions{})
	r.must(f.wrapper, err)
	return f
}

// handleJobEvent implements Config.AsyncHandler.
func (r *run) handleJobEvent(ctx context.Context, event []byte) error {
	r.ledger.addProcesses(1)
	defer r.ledger.addProcesses(-1)
	time.Sleep(handlerInvocationTime)
	_, err := r.jobFunction.wrapper.Invoke(ctx, event)
	return err
}

func (f *jobFunction) handleJob(ctx context.Context, m *client.Received) error {
	body, err := m.Bytes(ctx)
	if err != nil {
		return err
	}
	j := job{body: body, work: f.drawWork(), expires: m.ClaimExpires, extend: m.ExtendJob}
	if j.work <= maxFunctionWork {
		return f.runJob(j)
	}
	reference, err := m.HandOff()
	if err != nil {
		return err
	}
	j.extend = func(ctx context.Context, timeout time.Duration) error {
		return f.client.ExtendJob(ctx, reference, timeout)
	}
	f.ledger.addProcesses(1)
	f.Go(func() {
		defer f.ledger.addProcesses(-1)
		// A settle that fails shows as a duplicate.
		switch err := f.runJob(j); {
		case err == nil:
			_ = f.client.AckJob(f.ctx, reference)
		case errors.Is(err, errHandlerFailed):
			_ = f.client.FailJob(f.ctx, reference, client.ReleaseOptions{Reason: err.Error()})
		}
	})
	return nil
}

// runJob returns nil, errHandlerFailed, or client.ErrClaimLost if the job's claim has ended first. A job that fails does its work first.
func (f *jobFunction) runJob(j job) error {
	fails := f.fails(handlerService)
	finish := f.ledger.startJob(j.body)
	backlogJobs := 0
	if !fails && (j.work < time.Until(j.expires) || f.load.Extend > 0) {
		backlogJobs = f.ledger.deliver(0, j.body)
	}
	done := f.workOn(j)
	finish(done)
	f.ledger.finishJobs(backlogJobs)
	switch {
	case !done:
		return client.ErrClaimLost
	case fails:
		return errHandlerFailed
	}
	return nil
}

// workOn spends a job's time, and extends its claim meanwhile. It returns false if the claim has ended first.
func (f *jobFunction) workOn(j job) bool {
	timeout, interval := f.load.jobTimeout(), f.load.Extend
	end := time.Now().Add(j.work)
	for interval > 0 && interval < min(time.Until(end), time.Until(j.expires)) {
		if !f.sleep(interval) {
			return false
		}
		sent := time.Now()
		if err := j.extend(f.ctx, timeout); err == nil {
			j.expires = sent.Add(timeout)
		}
	}
	if !end.Before(j.expires) {
		f.sleep(time.Until(j.expires) + time.Millisecond) // the wrapper's timer is not rounded down, and must fire first
		return false
	}
	return f.sleep(time.Until(end))
}
