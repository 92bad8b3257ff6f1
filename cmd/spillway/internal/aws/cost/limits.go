package cost

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Workers under a limit per key are priced for the case that the limit is for: each key has jobs that wait. As for an asynchronous
// trigger, a second run replaces the workers of the usual one. In it, the jobs move to the chains of their keys, and each
// request acknowledges one job and claims the next. A job queue uses that run too, with or without a limit: see job_queue.go.

const (
	// The sample has minLimitedKeys to maxLimitedKeys keys, each of which gets jobsPerPlace jobs for each place under its limit.
	minLimitedKeys, maxLimitedKeys, jobsPerPlace = 32, 64, 8
	// maxSampleLimit bounds the limit of the sample. A larger one changes little, because jobs still end one at a time.
	maxSampleLimit = 4
	// limitedClaimGap is the simulated time between two claims, in which the lease for moving a backlog can pass.
	limitedClaimGap = 100 * time.Millisecond
	// extensionInterval is when a worker extends a claim with the default visibility timeout.
	extensionInterval = queue.DefaultVisibilityTimeout / 2
)

func (w *Workload) checkLimit() error {
	switch {
	case w.LimitPerKey == 0:
	case w.HandlerTime == 0:
		return errors.New("--max-in-flight-per-key: needs the duration of a job, as in --handler-time 10s")
	case w.Server || w.API == SQS || w.Forwards > 0 || w.Delayed > 0 || w.Replays > 0 || w.Claim > 0 || w.Groups == 0:
		return errors.New("--max-in-flight-per-key: the estimate is for the functions, with default workers or an asynchronous trigger; " +
			"leave out --server, --api sqs, --forwards, --delayed, --replays, --claim and --groups 0")
	}
	return nil
}

// extensionsPerJob returns how often each job of a sample's workload extends its claim.
func (w *Workload) extensionsPerJob() float64 {
	if w.Async {
		return float64(w.Extensions)
	}
	return max(0, w.HandlerTime.Seconds()/extensionInterval.Seconds()-0.5) // a job that ends at a random time lacks half an interval
}

// limitOfSample returns the limit and the number of keys with which a sample stands for the workload.
func (w *Workload) limitOfSample() (limit, keys int) {
	if w.LimitPerKey == 0 {
		return 0, min(max(w.runningJobs(), minLimitedKeys), maxLimitedKeys)
	}
	return min(w.LimitPerKey, maxSampleLimit), min(max(w.runningJobs()/w.LimitPerKey, minLimitedKeys), maxLimitedKeys)
}

// usageWithLimit returns the usage and the waiting of workers under a limit per key.
func (e *Estimator) usageWithLimit(ctx context.Context, w Workload, prices Waits) (*Usage, Waiting, error) {
	key := w.withoutPrices()
	key.LimitPerKey, key.keys = w.limitOfSample()
	key.JobQueue, key.reportsPerRequest = w.JobQueue, w.reportsOfOneRequest()
	jobs, err := e.jobs.get(key, func() (*jobUsage, error) { return measureLimitedJobs(ctx, key) })
	if err != nil {
		return nil, Waiting{}, fmt.Errorf("run slow jobs: %w", err)
	}
	u, err := e.usageWith(ctx, w, jobs)
	if err != nil {
		return nil, Waiting{}, err
	}
	w.Batch = 1 // places become free one at a time
	waiting, _, err := waitingOf(ctx, w, prices, evenGaps())
	return u, waiting, err
}

// measureLimitedJobs meters workers that drain a backlog.
func measureLimitedJobs(ctx context.Context, w Workload) (*jobUsage, error) {
	places := w.keys * max(1, w.LimitPerKey)
	w.Groups, w.Producers, w.Keyed, w.Segments = 1, 0, true, 1
	w.Batch = min(w.callMessages(), places)
	if !w.byReference() {
		w.Size = min(w.Size, runBytes/places/2)
	}
	r := &jobRun{simulation: newSimulation(w), random: newRandom()}
	if err := r.prepare(ctx); err != nil {
		return nil, err
	}
	if err := r.sendUntil(ctx, places*jobsPerPlace); err != nil {
		return nil, err
	}
	u := &jobUsage{jobs: int64(r.sends * r.callMessages())}
	var err error
	if u.consume, err = r.consume.usageOf(func() error { return r.workUnderLimit(ctx, int(u.jobs), places) }); err != nil {
		return nil, err
	}
	if u.extend, err = r.consume.usageOf(func() error { return r.extendSome(ctx) }); err != nil || !w.JobQueue {
		return u, err
	}
	if w.reportsPerRequest > 0 {
		u.progress, err = r.consume.usageOf(func() (err error) {
			u.reports, err = r.reportSome(ctx)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return u, r.measurePolls(ctx, u)
}

// workUnderLimit claims until the given number of jobs have started. Once all places are in use, each claim carries the ack of a random job,
// or in a job queue follows the ack with its result.
func (r *jobRun) workUnderLimit(ctx context.Context, jobs, places int) error {
	filled, blocked := false, false
	for claims := 0; r.started < jobs; claims++ {
		if claims > math.MaxInt16 {
			return fmt.Errorf("only %d of %d jobs have started", r.started, jobs)
		}
		r.now = r.now.Add(limitedClaimGap)
		req := consume.ClaimRequest{
			Topic: topicName, Subscription: r.subscriptionName(), MaxMessages: 1, ByReference: r.byReference(), Visibility: queue.MaxVisibilityTimeout,
		}
		filled = filled || len(r.running) >= places // it stays so, because the keys that run out of jobs leave places empty
		if n := len(r.running); n > 0 && (filled || blocked) {
			i := r.random.IntN(n)
			req.Ack, r.running[i] = []queue.Receipt{r.running[i].receipt}, r.running[n-1]
			r.running = r.running[:n-1]
		}
		if r.JobQueue && len(req.Ack) > 0 {
			if err := r.ackWithResult(ctx, req.Ack[0]); err != nil {
				return err
			}
			req.Ack = nil
		}
		got, err := r.consume.Consume.Claim(ctx, req)
		if err = errors.Join(append(got.Acked, err)...); err != nil {
			return fmt.Errorf("claim: %w", err)
		}
		n := r.consume.countDeliveries(got.Deliveries)
		r.consume.countCall(callOverhead+len(req.Ack)*perMessage, callOverhead+n*(r.inlineBytes()+perMessage))
		blocked = n == 0
		if !blocked {
			d := &got.Deliveries[0]
			r.running = append(r.running, runningJob{receipt: queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}})
			r.started++
		}
	}
	return nil
}
