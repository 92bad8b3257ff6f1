package server_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// runCrowded runs a test of up to 20 seconds on a server that has no memory for another wait, and the job queue q.
func runCrowded(t *testing.T, test func(*testing.T, *client.Client, *client.JobQueue)) {
	faketime.Test(t, func(t *testing.T) {
		memory := newNetwork(t)
		o := server.Options{Listener: memory.listen()}
		o.MemoryBudget = queue.MaxClaimBytes
		transport := &refusingOnce{RoundTripper: memory.client.Transport}
		url := start(t, o).URL()
		c, err := client.New(url, client.Options{HTTPClient: &http.Client{Transport: transport}})
		succeeds(t)(c, err)
		succeeds(t)(c.JobQueue(t.Context(), "idle", client.JobQueueConfig{}))
		q, err := c.JobQueue(t.Context(), "q", client.JobQueueConfig{})
		succeeds(t)(q, err)
		var polls sync.WaitGroup
		defer polls.Wait()
		for padding := 4 << 20; padding > 0; {
			var isRefused atomic.Bool
			polls.Go(func() {
				body := strings.NewReader(`{"wait":20}` + strings.Repeat(" ", padding))
				req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url+"/v1/topics/idle/subscriptions/workers/claims", body)
				succeeds(t)(req, err)
				resp, err := memory.client.Do(req)
				succeeds(t)(resp, err)
				isRefused.Store(resp.StatusCode == http.StatusTooManyRequests)
				succeeds(t)(nil, resp.Body.Close())
			})
			synctest.Wait()
			if isRefused.Load() {
				padding /= 4
			}
		}
		test(t, c, q)
	})
}

// refusingOnce answers the first wait for jobs as a server does that has no memory even to check them.
type refusingOnce struct {
	http.RoundTripper
	once sync.Once
}

func (r *refusingOnce) RoundTrip(req *http.Request) (resp *http.Response, _ error) {
	const body = `{"error":{"code":"throttled","message":"later","retryable":true,"details":{"field":"wait","retry_after":1}}}`
	if strings.HasSuffix(req.URL.Path, "/wait") {
		r.once.Do(func() {
			resp = &http.Response{StatusCode: http.StatusTooManyRequests, Request: req, Body: io.NopCloser(strings.NewReader(body))}
		})
	}
	if resp != nil {
		return resp, nil
	}
	return r.RoundTripper.RoundTrip(req)
}

func TestClientsGoOnWhileTheirWaitsAreRefused(t *testing.T) {
	runCrowded(t, func(t *testing.T, c *client.Client, q *client.JobQueue) {
		ctx, stop := context.WithTimeout(t.Context(), 19*time.Second)
		var clients sync.WaitGroup
		defer clients.Wait()
		defer stop()
		onError := func(err error) { t.Errorf("reported: %v", err) }
		worker, err := q.Worker(func(context.Context, *client.Received) (any, error) {
			time.Sleep(3 * time.Second)
			return "done", nil
		}, client.ConsumerOptions{Wait: 10 * time.Second, OutageTimeout: 2 * time.Second, OnError: onError})
		succeeds(t)(worker, err)
		clients.Go(func() { succeeds(t)(nil, worker.Run(ctx)) })
		reader, err := client.NewReader(c, "q", client.ReaderOptions{OutageTimeout: 2 * time.Second, OnError: onError})
		succeeds(t)(reader, err)
		read := make(chan struct{})
		clients.Go(func() {
			succeeds(t)(nil, reader.Run(ctx, func(context.Context, *client.Received) error {
				close(read)
				return nil
			}))
		})
		time.Sleep(8 * time.Second)
		if h := worker.Consumer().Health(); h.State != client.ConsumerRunning {
			t.Errorf("the worker's health is %+v", h)
		}

		began := time.Now()
		job, err := q.Submit(ctx, client.Message{})
		succeeds(t)(job, err)
		result, err := job.Result(ctx)
		succeeds(t)(result, err)
		select {
		case <-read:
		case <-ctx.Done():
			t.Error("the reader has not got the job")
		}
		if took := time.Since(began); string(result.Body) != "done" || took > 6*time.Second {
			t.Errorf("got %q after %v", result.Body, took)
		}
	})
}

func TestConsumerThatStopsWhenEmptyWaitsForItself(t *testing.T) {
	runCrowded(t, func(t *testing.T, c *client.Client, _ *client.JobQueue) {
		const wait = 5 * time.Second
		consumer, err := client.NewConsumer(c, "q", "workers", client.ConsumerOptions{Wait: wait, StopWhenEmpty: true, OutageTimeout: time.Second})
		succeeds(t)(consumer, err)
		began := time.Now()
		succeeds(t)(nil, consumer.Run(t.Context(), func(context.Context, *client.Received) error { return nil }))
		if took := time.Since(began); took < wait || took > wait+2*time.Second {
			t.Errorf("the consumer stopped after %v, want %v", took, wait)
		}
	})
}
