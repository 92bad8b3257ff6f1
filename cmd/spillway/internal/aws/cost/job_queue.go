package cost

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A job queue is priced with the sample of limits.go, in which each job then has an ack of its own with a result, and reports progress.
// A further run stores the results. The storage of statuses and progress is left out: it costs a few cents for a million jobs.

const (
	// maxResultBytes is the largest result that the SDKs send in the ack. They upload a larger one.
	maxResultBytes = 256 << 10
	// progressInterval is how often an SDK's worker sends progress at most on Lambda.
	progressInterval = 5 * time.Second
	measuredReports  = 50
)

// JobQueueRetention returns how long a job queue keeps finished jobs and their results by default.
func JobQueueRetention() (jobs, results time.Duration) {
	topic, workers, _ := jobqueue.NewConfig(topicName, wire.JobQueueConfig{}) // the defaults are valid
	return topic.Retention.Consumed, workers.ResultLookup
}

func (w *Workload) checkJobQueue() error {
	switch {
	case w.Progress < 0:
		return errors.New("--progress: must not be negative")
	case !w.JobQueue && w.Progress > 0:
		return errors.New("--progress: applies only to --job-queue")
	case w.ResultWait < 0 || w.ResultWait > queue.MaxMaxDelay:
		return errors.New("--result-wait: must be 0 to 366 days")
	case !w.JobQueue && w.ResultWait > 0:
		return errors.New("--result-wait: applies only to --job-queue")
	case !w.JobQueue:
	case w.HandlerTime == 0:
		return errors.New("--job-queue: needs the duration of a job, as in --handler-time 1m")
	case w.Size > maxResultBytes || w.ByReference:
		return fmt.Errorf("--job-queue: the estimate is for jobs and results of up to %d bytes that are not uploaded; lower --size, "+
			"and leave out --by-reference", maxResultBytes)
	case w.Server || w.Async || w.API == SQS || w.Forwards > 0 || w.Delayed > 0 || w.Replays > 0 || w.Claim > 0 || w.Groups != 1:
		return errors.New("--job-queue: the estimate is for the functions, with default workers; " +
			"leave out --server, --trigger-mode, --api sqs, --forwards, --delayed, --replays, --claim and --groups")
	}
	return nil
}

// reportsPerJob returns how many of a job's reports are sent. A job that ends at a random time lacks half an interval.
func (w *Workload) reportsPerJob() float64 {
	if w.Progress == 0 {
		return 0
	}
	return max(0, w.HandlerTime.Seconds()/max(w.Progress, progressInterval).Seconds()-0.5)
}

// reportsOfOneRequest returns the average number of jobs whose progress shares a request, or 0 without progress. After each request a worker
// pauses, and then waits for a report unless one has arrived meanwhile.
func (w *Workload) reportsOfOneRequest() float64 {
	if w.reportsPerJob() == 0 {
		return 0
	}
	inPause := w.Rate * w.reportsPerJob() / float64(max(1, w.Workers)) * progressInterval.Seconds()
	return inPause + math.Exp(-inPause)
}

// usageOfJobQueue returns the usage and the waiting of a job queue's workers.
func (e *Estimator) usageOfJobQueue(ctx context.Context, w Workload, prices Waits) (*Usage, Waiting, error) {
	u, waiting, err := e.usageWithLimit(ctx, w, prices)
	if err != nil {
		return nil, Waiting{}, err
	}
	w.Batch, w.Groups, w.Producers, w.Consumed = 1, 0, 0, 0
	_, w.Keep = JobQueueRetention()
	results, err := e.usage(ctx, w)
	u.results = []topicRun{{workload: w, usage: results, stored: 1}}
	return u, waiting, err
}

func (v *simulation) createJobQueue(ctx context.Context) error {
	var request jobqueue.Request
	if v.LimitPerKey > 0 {
		request.Subscription.MaxInFlightPerKey = &v.LimitPerKey
	}
	q, _, err := v.unmetered.JobQueues.Create(ctx, topicName, request)
	v.topic = q.Map
	return err
}

// subscriptionName returns the name of a sample's only subscription.
func (r *jobRun) subscriptionName() string {
	if r.JobQueue {
		return wire.JobQueueSubscription
	}
	return groupName(0)
}

func (r *jobRun) ackWithResult(ctx context.Context, receipt queue.Receipt) error {
	r.consume.countCall(callOverhead+perMessage+r.Size, callOverhead)
	errs, err := r.consume.Results.Ack(ctx, topicName, r.subscriptionName(), []result.Result{{Receipt: receipt, Body: r.bodyOf(int(receipt.Lo))}})
	if err = errors.Join(append(errs, err)...); err != nil {
		return fmt.Errorf("ack with a result: %w", err)
	}
	return nil
}

// reportSome sends measuredReports requests with the progress of random jobs, and returns the number of their reports.
func (r *jobRun) reportSome(ctx context.Context) (reports int64, _ error) {
	consumer := r.consume.Consume
	for i := range measuredReports {
		var receipts []queue.Receipt
		progress := make(consume.Progress)
		n := min(int(float64(i+1)*r.reportsPerRequest)-int(reports), len(r.running))
		for _, j := range r.random.Perm(len(r.running))[:n] {
			receipts = append(receipts, r.running[j].receipt)
			progress[r.running[j].receipt] = []byte(`{"percent":40}`)
		}
		reports += int64(n)
		r.consume.countCall(callOverhead+2*n*perMessage, callOverhead)
		errs, err := consumer.WithProgress(ctx, topicName, r.subscriptionName(), receipts, progress, func() ([]error, error) {
			return consumer.ConfirmClaims(ctx, topicName, r.subscriptionName(), receipts, 0)
		})
		if err = errors.Join(append(errs, err)...); err != nil {
			return 0, fmt.Errorf("report progress: %w", err)
		}
	}
	return reports, nil
}
