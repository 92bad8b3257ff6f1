package jobfeatures

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"

	"github.com/spillway-mq/spillway/pkg/client"
)

// sdk calls the Go SDK.
type sdk struct {
	*request
	queue *client.JobQueue
}

func newSDKOpener() func(context.Context, *request) (jobAPI, error) {
	clients := map[string]*client.Client{}
	return func(ctx context.Context, r *request) (_ jobAPI, err error) {
		if clients[r.URL] == nil {
			if clients[r.URL], err = client.New(r.URL, client.Options{}); err != nil {
				return nil, err
			}
		}
		queue, err := clients[r.URL].ExistingJobQueue(ctx, r.Queue)
		return sdk{r, queue}, err
	}
}

func (s sdk) submit(ctx context.Context, body []byte) (_ string, err error) {
	var job *client.Job
	if s.Transfer {
		job, err = s.queue.SubmitFile(ctx, client.Message{}, s.File, client.UploadOptions{})
	} else {
		job, err = s.queue.Submit(ctx, client.Message{Body: body})
	}
	if err != nil {
		return "", err
	}
	return job.ID, nil
}

func (s sdk) status(ctx context.Context, id string) (string, error) {
	status, err := s.queue.Job(id).Status(ctx)
	if err != nil {
		return "", err
	}
	return status.State, nil
}

func (s sdk) cancel(ctx context.Context, id string) (string, error) {
	outcome, err := s.queue.Job(id).Cancel(ctx)
	return outcome.State, err
}

func (s sdk) result(ctx context.Context, id string) (string, error) {
	result, err := s.queue.Job(id).Result(ctx)
	if err != nil || result == nil {
		return "", err
	}
	if s.Transfer {
		return s.savedSize(result.Save(ctx, s.File))
	}
	body, err := result.Bytes(ctx)
	return strconv.Itoa(len(body)), err
}

func (s sdk) work(ctx context.Context, result []byte) error {
	return runWorker(ctx, s.queue, s.Count, 1, func(_ context.Context, m *client.Received) (any, error) {
		for range s.Reports {
			if err := m.Progress(s.Progress); err != nil {
				return nil, err
			}
		}
		if s.Transfer {
			return client.ResultFile{Path: s.File}, nil
		}
		return result, nil
	})
}

// runWorker returns when n jobs have been acknowledged, or one has failed.
func runWorker(ctx context.Context, queue *client.JobQueue, n, parallelism int, handler func(context.Context, *client.Received) (any, error)) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var acked atomic.Int64
	worker, err := queue.Worker(handler, client.ConsumerOptions{Parallelism: parallelism, OnResult: func(_ *client.Received, err error) {
		if err != nil || acked.Add(1) == int64(n) {
			stop(err)
		}
	}})
	if err != nil {
		return err
	}
	if err := worker.Run(ctx); acked.Load() < int64(n) {
		return errors.Join(err, context.Cause(ctx))
	}
	return nil
}
