package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// checkInterval is how often a worker asks a server for cancels and sends progress. On Lambda each request is billed, so there
	// it does not ask, and sends progress every meteredProgressInterval.
	checkInterval           = time.Second
	meteredProgressInterval = 5 * time.Second
	// watchTimeout limits a check or a report of progress.
	watchTimeout = 5 * time.Second
	// maxProgressReceipts keeps a request with progress below the usual limit of a proxy, 1 MiB.
	maxProgressReceipts = 800
)

// jobWatch sends the progress of the jobs that a worker holds of one job queue, and learns which of them are cancelled. Each request
// covers all of them. It has a goroutine only while it has jobs.
type jobWatch struct {
	client              *Client
	topic, subscription string
	onError             func(error)
	// offline is set for a target without Spillway's address. The watch then only keeps the progress.
	offline bool
	// reporting is held during a request with progress, so that a job's values arrive in order, and before its outcome.
	reporting chan struct{}
	// wake is signaled when there is progress to send.
	wake  chan struct{}
	loops sync.WaitGroup

	mu   sync.Mutex // guards the fields below, and the marked fields of each job
	jobs map[*watchedJob]struct{}
	// unsent has each job's latest progress, until the server has stored it.
	unsent     map[*watchedJob]*json.RawMessage
	reportedAt time.Time
	// polls is set if the server lets workers ask for cancels.
	polls bool
	// failing is set from a failed request until one succeeds.
	failing  bool
	stopLoop context.CancelFunc
}

// watchedJob is one job of a jobWatch.
type watchedJob struct {
	watch   *jobWatch
	receipt Receipt
	// cancelled ends when the server has said that the job is cancelled.
	cancelled     context.Context //nolint:containedctx // a signal for the contexts of handlers
	markCancelled context.CancelFunc
	// checkedAt is when the job was claimed, or last asked about. jobWatch.mu guards it.
	checkedAt time.Time
}

func newJobWatch(c *Client, topic, subscription string, onError func(error)) *jobWatch {
	return &jobWatch{
		client: c, topic: topic, subscription: subscription, onError: onError, reporting: make(chan struct{}, 1), wake: make(chan struct{}, 1),
		jobs: make(map[*watchedJob]struct{}), unsent: make(map[*watchedJob]*json.RawMessage),
	}
}

// watched returns nil unless a worker holds the message as a job of a job queue.
func (m *Received) watched() *watchedJob {
	if m.result == nil {
		return nil
	}
	return m.result.job
}

// add watches a job until its end is called.
func (w *jobWatch) add(m *Received) *watchedJob {
	j := &watchedJob{watch: w, receipt: m.Receipt, checkedAt: time.Now()}
	j.cancelled, j.markCancelled = context.WithCancel(context.Background()) // #nosec G118 -- it holds no resources
	w.mu.Lock()
	defer w.mu.Unlock()
	w.polls = m.features.has(featureCancelPoll)
	w.jobs[j] = struct{}{}
	if len(w.jobs) == 1 && !w.offline {
		var ctx context.Context
		ctx, w.stopLoop = context.WithCancel(context.Background()) // #nosec G118 -- end calls it
		w.loops.Go(func() { w.loop(ctx) })
	}
	return j
}

// end stops watching the job, and drops its unsent progress. j may be nil.
func (j *watchedJob) end() {
	if j == nil {
		return
	}
	w := j.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.jobs, j)
	delete(w.unsent, j)
	if len(w.jobs) == 0 && !w.offline {
		w.stopLoop()
	}
}

// close ends all jobs, and waits for the goroutine. No job may be added afterwards.
func (w *jobWatch) close() {
	w.mu.Lock()
	jobs := slices.Collect(maps.Keys(w.jobs))
	w.mu.Unlock()
	for _, j := range jobs {
		j.end()
	}
	w.loops.Wait()
}

// isCancelled reports whether the server has said that the job is cancelled. j may be nil.
func (j *watchedJob) isCancelled() bool { return j != nil && j.cancelled.Err() != nil }

func (j *watchedJob) setProgress(value json.RawMessage) {
	w := j.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, held := w.jobs[j]; !held || j.isCancelled() {
		return
	}
	if len(w.unsent) == 0 {
		w.signal()
	}
	w.unsent[j] = &value
}

func (w *jobWatch) signal() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// noteRefusal marks the job as cancelled if that is why a request with its receipt has failed. j may be nil.
func (j *watchedJob) noteRefusal(err error) {
	if j != nil && refusedAsCancelled(err) {
		j.markCancelled()
	}
}

// bind returns a context for the job's handler, which ends when the job is cancelled.
func (j *watchedJob) bind(ctx context.Context) (_ context.Context, unbind func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(j.cancelled, func() { cancel(ErrJobCancelled) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// loop sends progress and checks for cancels until ctx ends.
func (w *jobWatch) loop(ctx context.Context) {
	defer w.signal() // a new loop may have started, and this one may have received its signal
	checkAt := time.Now().Add(checkInterval)
	for ctx.Err() == nil {
		if reportAt, hasProgress := w.nextReport(); hasProgress && !time.Now().Before(reportAt) {
			w.report(ctx, w.beginReport())
		}
		if !time.Now().Before(checkAt) {
			checkAt = w.checkIfDue(ctx)
		}
		next := checkAt
		if reportAt, hasProgress := w.nextReport(); hasProgress && reportAt.Before(next) {
			next = reportAt
		}
		select {
		case <-time.After(time.Until(next)):
		case <-w.wake:
		case <-ctx.Done():
		}
	}
}

func (w *jobWatch) nextReport() (at time.Time, hasProgress bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	interval := meteredProgressInterval
	if w.polls {
		interval = checkInterval
	}
	return w.reportedAt.Add(interval), len(w.unsent) > 0
}

// beginReport restarts the interval until the next report, and returns the jobs that have unsent progress.
func (w *jobWatch) beginReport() []*watchedJob {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reportedAt = time.Now()
	return slices.Collect(maps.Keys(w.unsent))
}

// checkIfDue asks about all jobs if nothing was heard of one of them for checkInterval. It returns the time of the next check.
func (w *jobWatch) checkIfDue(ctx context.Context) (next time.Time) {
	now := time.Now()
	oldest := now
	var jobs []*watchedJob
	w.mu.Lock()
	for j := range w.jobs {
		if w.polls && !j.isCancelled() {
			jobs = append(jobs, j)
			if j.checkedAt.Before(oldest) {
				oldest = j.checkedAt
			}
		}
	}
	w.mu.Unlock()
	if now.Sub(oldest) < checkInterval {
		return oldest.Add(checkInterval)
	}
	w.check(ctx, jobs)
	return now.Add(checkInterval)
}

// check asks which of the jobs are cancelled.
func (w *jobWatch) check(ctx context.Context, jobs []*watchedJob) {
	if w.offline {
		return
	}
	attemptCtx, cancel := withAttemptTimeout(ctx, watchTimeout)
	defer cancel()
	results, err := w.send(attemptCtx, jobs, wire.ExtendRequest{Check: true}, nil, 1)
	w.noteOutcome(ctx, results, err)
}

// report makes one attempt to send the unsent progress of the jobs.
func (w *jobWatch) report(ctx context.Context, jobs []*watchedJob) {
	attemptCtx, cancel := withAttemptTimeout(ctx, watchTimeout)
	defer cancel()
	results, err := w.sendProgress(attemptCtx, jobs, 1)
	w.noteOutcome(ctx, results, err)
}

// noteOutcome reports the first of consecutive failures. It omits outages and lost claims, which the extensions report.
func (w *jobWatch) noteOutcome(ctx context.Context, results []error, err error) {
	err = cmp.Or(err, firstFailure(results))
	if ctx.Err() != nil {
		return
	}
	w.mu.Lock()
	first := !w.failing
	w.failing = err != nil
	w.mu.Unlock()
	if first && err != nil && !isTransientOrTimeout(err) {
		w.onError(err)
	}
}

func firstFailure(results []error) error {
	return cmp.Or(slices.DeleteFunc(slices.Clone(results), jobEnded)...)
}

// flush sends the unsent progress of jobs that are about to leave the worker, because the next attempt starts from it. It leaves half of
// the time of ctx to the caller.
func (w *jobWatch) flush(ctx context.Context, jobs ...*watchedJob) {
	if w.offline || len(w.unsentOf(jobs)) == 0 {
		return
	}
	ctx, cancel := withAttemptTimeout(ctx, flushTimeout(ctx))
	defer cancel()
	results, err := w.sendProgress(ctx, jobs, 0)
	if err = cmp.Or(err, firstFailure(results)); err != nil {
		w.onError(fmt.Errorf("the latest progress of a job was not stored: %w", err))
	}
}

func flushTimeout(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(watchTimeout, time.Until(deadline)/2)
	}
	return watchTimeout
}

// lastProgress returns the unsent progress of jobs whose handlers have returned, to be sent with their outcome. It first waits for a report
// in flight, whose older value could otherwise be stored later. Any report after that has the same values.
func lastProgress(ctx context.Context, jobs ...*watchedJob) map[Receipt]json.RawMessage {
	if !slices.ContainsFunc(jobs, (*watchedJob).hasUnsent) {
		return nil
	}
	w := jobs[0].watch
	select {
	case w.reporting <- struct{}{}:
		<-w.reporting
	case <-time.After(flushTimeout(ctx)):
	case <-ctx.Done():
	}
	values := make(map[Receipt]json.RawMessage)
	for j, value := range w.unsentOf(jobs) {
		values[j.receipt] = *value
	}
	return values
}

// hasUnsent reports whether the job has progress that the server has not stored. j may be nil.
func (j *watchedJob) hasUnsent() bool { return j != nil && len(j.watch.unsentOf([]*watchedJob{j})) > 0 }

// flushAll is flush for all jobs.
func (w *jobWatch) flushAll(ctx context.Context) { w.flush(ctx, w.beginReport()...) }

// flush is jobWatch.flush for one job. j may be nil.
func (j *watchedJob) flush(ctx context.Context) {
	if j != nil {
		j.watch.flush(ctx, j)
	}
}

func (w *jobWatch) unsentOf(jobs []*watchedJob) map[*watchedJob]*json.RawMessage {
	w.mu.Lock()
	defer w.mu.Unlock()
	values := make(map[*watchedJob]*json.RawMessage)
	for _, j := range jobs {
		if value := w.unsent[j]; value != nil {
			values[j] = value
		}
	}
	return values
}

func (w *jobWatch) sendProgress(ctx context.Context, jobs []*watchedJob, attempts int) ([]error, error) {
	select {
	case w.reporting <- struct{}{}:
		defer func() { <-w.reporting }()
	case <-ctx.Done():
		return nil, canceled(ctx, opProgress)
	}
	values := w.unsentOf(jobs)
	return w.send(ctx, slices.Collect(maps.Keys(values)), wire.ExtendRequest{}, values, attempts)
}

// extend is Client.Extend for watched jobs. Their progress rides along, unless it could delay the extension or make it fail again.
func (w *jobWatch) extend(ctx context.Context, jobs []*watchedJob, visibility time.Duration) ([]error, error) {
	w.mu.Lock()
	failing := w.failing
	w.mu.Unlock()
	var values map[*watchedJob]*json.RawMessage
	if !failing {
		select {
		case w.reporting <- struct{}{}:
			defer func() { <-w.reporting }()
			values = w.unsentOf(jobs)
		default:
		}
	}
	results, err := w.send(ctx, jobs, wire.ExtendRequest{VisibilityTimeout: Seconds(visibility)}, values, 0)
	if len(values) > 0 && cmp.Or(err, firstFailure(results)) != nil {
		w.mu.Lock()
		w.failing = true
		w.mu.Unlock()
	}
	return results, err
}

// send sends a request like in for the jobs, with the given progress, and applies the responses. Results are as for Client.Extend, but
// after an error there may be results for the first jobs.
func (w *jobWatch) send(
	ctx context.Context, jobs []*watchedJob, in wire.ExtendRequest, values map[*watchedJob]*json.RawMessage, attempts int,
) (errs []error, _ error) {
	size := queue.MaxReceipts
	if len(values) > maxProgressReceipts {
		size = maxProgressReceipts
	}
	for chunk := range slices.Chunk(jobs, size) {
		in.Receipts, in.Progress = make([]string, len(chunk)), nil
		w.mu.Lock()
		now := time.Now()
		for i, j := range chunk {
			j.checkedAt = now
			in.Receipts[i] = j.receipt.String()
			if value := values[j]; value != nil {
				in.Progress = append(in.Progress, wire.JobProgress{Receipt: in.Receipts[i], Value: *value})
			}
		}
		w.mu.Unlock()
		results, err := w.client.sendExtend(ctx, w.topic, w.subscription, &in, attempts)
		if err != nil {
			return errs, err
		}
		for i, j := range chunk {
			errs = append(errs, j.applyResult(&results[i], values[j]))
		}
	}
	return errs, nil
}

// applyResult takes the job's result in the response to an extend request, and returns its error. sent is the progress in that request.
func (j *watchedJob) applyResult(result *wire.ReceiptResult, sent *json.RawMessage) error {
	err := apiError("extend", result.Error)
	if result.Cancelled {
		j.markCancelled()
	}
	w := j.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	if result.Cancelled || w.unsent[j] == sent && !retryable(err, true) {
		delete(w.unsent, j)
	}
	return err
}
