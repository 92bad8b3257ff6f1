package spillway

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const workers = "workers"

// jobQueue is a job queue whose workers are the receivers.
type jobQueue struct{ topicQueue }

func (q *jobQueue) Receiver(_ context.Context, _, i int) (peer.Receiver, error) {
	return &receiver{client: q.consumers[i%len(q.consumers)], topic: q.spec.Name, group: workers}, nil
}

// JobQueue creates a job queue of one segment that keeps finished jobs for the given time. Its first job is postponed beyond the end
// of any run.
func (in *Instance) JobQueue(ctx context.Context, spec peer.Spec, keepFinished time.Duration) (peer.Queue, error) {
	q, err := in.newJobs(ctx, spec.Name, keepFinished)
	if err != nil {
		return nil, err
	}
	_, err = q.submitAndRelease(ctx, []byte("postponed"), client.ReleaseOptions{Delay: queue.MaxReleaseDelay, HasDelay: true})
	return &jobQueue{topicQueue{spec: spec, producers: in.clients, consumers: in.clients}}, err
}

// Jobs is a job queue whose jobs are handled one by one.
type Jobs struct {
	client *client.Client
	name   string
}

func (in *Instance) newJobs(ctx context.Context, name string, keepFinished time.Duration) (*Jobs, error) {
	q := &Jobs{in.clients[0], name}
	_, err := q.client.CreateJobQueue(ctx, name, wire.JobQueueConfig{
		Topic: wire.TopicConfig{
			Retention: &wire.Retention{Consumed: new(keepFinished.Seconds())}, Scaling: &wire.Scaling{MaxSegments: new(1)},
		},
		Subscription: wire.SubscriptionConfig{MaxInFlight: new(queue.MaxMaxInFlight)},
	})
	return q, err
}

// FailingJobs creates a job queue whose first dead letter is never retried.
func (in *Instance) FailingJobs(ctx context.Context, name string, keepFinished time.Duration) (*Jobs, error) {
	q, err := in.newJobs(ctx, name, keepFinished)
	if err != nil {
		return nil, err
	}
	_, err = q.submitAndRelease(ctx, []byte("fails for good"), client.ReleaseOptions{DeadLetter: true})
	return q, err
}

// FailAndRetry runs a job that succeeds after a retry of its dead letter, and cancels another before it starts.
func (q *Jobs) FailAndRetry(ctx context.Context, body []byte) error {
	job, err := q.submitAndRelease(ctx, body, client.ReleaseOptions{DeadLetter: true})
	if err != nil {
		return err
	}
	if _, err := job.Retry(ctx); err != nil {
		return err
	}
	receipts, err := q.claimOne(ctx)
	if err != nil {
		return err
	}
	errs, err := q.client.Ack(ctx, q.name, workers, receipts)
	if err := errors.Join(append(errs, err)...); err != nil {
		return err
	}
	if job, err = q.submit(ctx, body); err != nil {
		return err
	}
	_, err = job.Cancel(ctx)
	return err
}

// DeadLetterBytes returns the size of the stored dead letters.
func (q *Jobs) DeadLetterBytes(ctx context.Context) (int64, error) {
	topic, err := q.client.GetTopic(ctx, q.name+wire.DeadLettersSuffix)
	if err != nil {
		return 0, err
	}
	return int64(topic.Messages.Bytes), nil
}

func (q *Jobs) submit(ctx context.Context, body []byte) (*client.Job, error) {
	handle, err := q.client.ExistingJobQueue(ctx, q.name)
	if err != nil {
		return nil, err
	}
	return handle.Submit(ctx, client.Message{Body: body})
}

func (q *Jobs) submitAndRelease(ctx context.Context, body []byte, o client.ReleaseOptions) (*client.Job, error) {
	job, err := q.submit(ctx, body)
	if err != nil {
		return nil, err
	}
	receipts, err := q.claimOne(ctx)
	if err != nil {
		return nil, err
	}
	errs, err := q.client.Release(ctx, q.name, workers, receipts, o)
	return job, errors.Join(append(errs, err)...)
}

func (q *Jobs) claimOne(ctx context.Context) ([]client.Receipt, error) {
	jobs, err := q.client.Claim(ctx, q.name, workers, client.ClaimOptions{MaxMessages: 1, Wait: queue.MaxWait})
	if err != nil {
		return nil, err
	}
	if len(jobs) == 0 {
		return nil, fmt.Errorf("the job queue %s has lost a job", q.name)
	}
	return []client.Receipt{jobs[0].Receipt}, nil
}
