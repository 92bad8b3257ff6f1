package resultload

import (
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	// QueueName is the name of a QueueLoad's job queue.
	QueueName = "jobs"
	// LimitPerKey is its max_in_flight_per_key.
	LimitPerKey = 2

	retryBackoff = 500 * time.Millisecond
	// Two requests that race begin up to raceMargin apart, in which a few store calls fit.
	raceMargin = 20 * time.Millisecond
)

// QueueLoad is a running load on a job queue.
type QueueLoad struct {
	driver
	queue *client.JobQueue
	// following has the goroutines that cancel a job after its send, or retry it. The seal waits for them.
	following sync.WaitGroup
	// instants numbers the instants, and lastDelivered is the index of the job that was delivered last.
	instants, lastDelivered atomic.Int64
	jobs                    []queueJob
}

// StartQueue creates the job queue and starts the load. No fault may be injected until it returns.
func StartQueue(t *testing.T, o Options) *QueueLoad {
	t.Helper()
	l := &QueueLoad{jobs: make([]queueJob, o.Jobs)}
	l.init(t, o, names{
		jobs: QueueName, subscription: wire.JobQueueSubscription, results: QueueName + wire.ResultsSuffix, completion: QueueName + wire.CompletionSuffix,
	}, l)
	random := l.newRandom(0)
	for i := range l.jobs {
		l.jobs[i].queuePlan = newQueuePlan(i, random)
	}
	var err error
	l.queue, err = l.Client.JobQueue(l.ctx, QueueName, client.JobQueueConfig{Subscription: client.SubscriptionConfig{
		VisibilityTimeout: new(Visibility.Seconds()), MaxDeliveries: new(maxDeliveries), Backoff: &[]float64{retryBackoff.Seconds()},
		MaxInFlightPerKey: new(LimitPerKey),
	}})
	if err != nil {
		t.Fatal(err)
	}
	l.start(func() {
		l.sendInStages()
		l.following.Wait()
		l.seal()
	}, l.work, l.watch)
	return l
}

// AwaitWorkers waits until the queue is sealed, and all workers have been told of its end.
func (l *QueueLoad) AwaitWorkers() {
	l.t.Helper()
	l.sending.Wait()
	l.working.Wait()
	l.stopping.Store(true)
	l.waitForClients()
	l.check()
}

func (l *QueueLoad) now() instant { return instant{l.instants.Add(1), time.Now()} }

// update changes the record of a job under the lock.
func (l *QueueLoad) update(index int, change func(*queueJob)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.jobs[index])
}

// observe records a response that has just arrived.
func (l *QueueLoad) observe(index int, began instant, o observation) {
	o.span = span{began, l.now()}
	l.update(index, func(j *queueJob) { j.observations = append(j.observations, o) })
}

// split returns a generator for another goroutine.
func split(random *rand.Rand) *rand.Rand {
	return rand.New(rand.NewPCG(random.Uint64(), 0)) // #nosec G404 -- repeatable
}

func (l *QueueLoad) message(index int) (m client.Message) {
	l.update(index, func(j *queueJob) {
		if j.offeredAt.IsZero() {
			j.offeredAt = time.Now()
		}
		m = client.Message{Key: []byte(j.key), Body: []byte(strconv.Itoa(index))}
		if j.delay > 0 {
			m.Delay = new(j.delay)
		}
	})
	return m
}

func (l *QueueLoad) recordSend(index int, id string) {
	l.update(index, func(j *queueJob) { j.sentID = id })
	p, random := &l.jobs[index].queuePlan, l.newRandom(1000+index)
	if p.cancel == afterSend || p.cancel == whileDelayed {
		pause := upTo(random, Visibility)
		if p.cancel == afterSend && random.IntN(2) == 0 {
			pause = p.delay + upTo(random, 2*raceMargin)
		}
		l.following.Go(func() { l.cancelAfter(index, pause) })
	}
	if p.retried {
		l.following.Go(func() { l.retryIfFailed(index, random) })
	}
}

// submitted returns a job once its send has returned, which can be after its delivery.
func (l *QueueLoad) submitted(index int) *client.Job {
	var id string
	l.await(func() bool {
		l.update(index, func(j *queueJob) { id = j.sentID })
		return id != ""
	})
	return l.queue.Job(id)
}

// sample records the job's status, and returns its state, or "" if the request has failed.
func (l *QueueLoad) sample(index int) string {
	job, began := l.submitted(index), l.now()
	status, err := job.Status(l.ctx)
	if !l.succeeded(err) {
		return ""
	}
	l.observe(index, began, observation{source: "status", state: status.State, status: status})
	return status.State
}

// cancelAfter repeats each of the job's cancels until it is answered.
func (l *QueueLoad) cancelAfter(index int, pause time.Duration) {
	l.sleep(pause)
	job := l.submitted(index)
	var cancels sync.WaitGroup
	for range l.jobs[index].cancellers {
		cancels.Go(func() {
			began := l.now()
			l.update(index, func(j *queueJob) {
				if began.before(j.cancelBegan) {
					j.cancelBegan = began
				}
			})
			l.retry(func() error {
				result, err := job.Cancel(l.ctx)
				if err == nil {
					l.observe(index, began, observation{source: "cancel", state: result.State, cancel: &result})
				}
				return err
			})
		})
	}
	l.sample(index)
	cancels.Wait()
	l.events.Add(1)
	l.sample(index)
}

// retryIfFailed waits for the job's end, and retries it if it has failed.
func (l *QueueLoad) retryIfFailed(index int, random *rand.Rand) {
	var state string
	for pause := Visibility; (state == "" || state == client.JobPending) && l.sleep(upTo(random, pause)); pause += Visibility {
		state = l.sample(index)
	}
	if state != client.JobDeadLettered {
		return
	}
	var racing sync.WaitGroup
	defer racing.Wait()
	if l.jobs[index].cancel == atRetry {
		pause := upTo(random, 4*raceMargin)
		racing.Go(func() { l.cancelAfter(index, pause) })
	}
	l.sleep(upTo(random, raceMargin))
	racing.Go(func() { l.sample(index) })
	job := l.submitted(index)
	l.retry(func() error {
		began := l.now()
		result, err := job.Retry(l.ctx)
		if err != nil || result.Retried {
			call := retryCall{span{began, l.now()}, err == nil}
			l.update(index, func(j *queueJob) { j.retries = append(j.retries, call) })
		}
		if err == nil {
			l.observe(index, began, observation{source: "retry", state: result.State})
		}
		return err
	})
	l.events.Add(1)
	l.sample(index)
}

// watch samples the statuses of jobs that were just sent or delivered, and of any others.
func (l *QueueLoad) watch(random *rand.Rand) {
	for !l.stopping.Load() && l.sleep(pollInterval) {
		sent := int(l.sent.Load())
		if sent == 0 {
			continue
		}
		for _, index := range []int{max(0, sent-1-random.IntN(maxSendJobs)), random.IntN(sent), int(l.lastDelivered.Load())} {
			l.sample(index)
		}
	}
}

func isCancelled(err error) bool { return errors.Is(err, client.ErrJobCancelled) }
