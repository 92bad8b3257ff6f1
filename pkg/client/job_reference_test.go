package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// claimJob claims the next message, and returns only its reference.
func (f *targetFixture) claimJob() client.JobReference {
	f.t.Helper()
	m := must(f.c.Claim(f.t.Context(), "videos", "encode", client.ClaimOptions{MaxMessages: 1, VisibilityTimeout: time.Hour}))(f.t)[0]
	return client.JobReference{Topic: m.Topic, Subscription: m.Subscription, Receipt: m.Receipt.String()}
}

// container returns a client that has only the routes of the right to settle. Its requests fail while outage is positive, and each
// failure counts it down.
func (f *targetFixture) container(outage *atomic.Int64) *client.Client {
	return f.clientVia(func(r *http.Request) (*http.Response, error) {
		settles := r.Method == http.MethodPost && path.Dir(r.URL.Path) == "/v1/topics/videos/subscriptions/encode" && path.Base(r.URL.Path) != "claims"
		if !settles && !strings.HasPrefix(r.URL.Path, "/v1/objects/") {
			f.t.Errorf("the right to settle does not allow %s %s", r.Method, r.URL.Path)
		}
		if outage.Add(-1) >= 0 {
			return nil, syscall.ECONNREFUSED
		}
		return http.DefaultTransport.RoundTrip(r)
	})
}

func TestContainerNeedsOnlyItsReference(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"in the metadata store": 5, "in a batch": 900_000, "uploaded": 3 << 20} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, ctx := newResultFixture(t), t.Context()
			body := bytes.Repeat([]byte("x"), size)
			producer := must(client.NewProducer(f.c, "videos", client.ProducerOptions{}))(t)
			sent := must(must(producer.SendReader(ctx, client.Message{Key: []byte("k")}, bytes.NewReader(body), int64(size), client.UploadOptions{}))(t).Wait(ctx))(t)
			noError(t, producer.Close(ctx))
			job := f.claimJob()
			must(f.c.RenameTopic(ctx, "videos", "clips", client.RenameOptions{}))(t)

			var outage atomic.Int64
			c := f.container(&outage)
			m := must(c.ReadJob(ctx, job))(t)
			wantSame(t, "message", []any{m.ID, string(m.Key), m.Attempt, m.LastAttempt}, []any{sent.ID, "k", uint32(1), true})
			wantSame(t, "body", bytes.Equal(must(m.Bytes(ctx))(t), body), true)
			if name == "uploaded" {
				response := must(http.DefaultClient.Do(must(http.NewRequestWithContext(ctx, http.MethodGet, must(m.URL(ctx))(t), nil))(t)))(t)
				wantSame(t, "size at the URL", len(must(io.ReadAll(response.Body))(t)), size)
				noError(t, response.Body.Close())
			}
			noError(t, c.ExtendJob(ctx, job, 2*time.Hour))
			outage.Store(20)
			noError(t, c.AckJobWithResult(ctx, job, client.JobResult{Body: body}))
			noError(t, c.AckJobWithResult(ctx, job, client.JobResult{Body: body})) // a repeat
			status := must(f.c.GetResult(ctx, "clips", "encode", sent.JobID(), client.ResultOptions{}))(t)
			wantSame(t, "result", bytes.Equal(must(status.Result.Bytes(ctx))(t), body), true)
			_, err := c.ReadJob(ctx, job)
			wantSame(t, "the job is gone", errors.Is(err, client.ErrClaimLost), true)
		})
	}
}

func TestAckJobOutlastsAnOutageUntilItsContextEnds(t *testing.T) {
	t.Parallel()
	f := newResultFixture(t)
	f.send(client.Message{Body: []byte("a")})
	job := f.claimJob()
	var outage atomic.Int64
	outage.Store(1 << 40)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		wait.Until(func() bool { return outage.Load() < 1<<40-20 })
	}()
	wantSame(t, "fails with its context", f.container(&outage).AckJob(ctx, job) != nil, true)
	outage.Store(20)
	noError(t, f.container(&outage).AckJob(t.Context(), job))
	f.awaitSettled()
}

func TestLateResultOfAContainerIsAnError(t *testing.T) {
	t.Parallel()
	f, ctx := newResultFixture(t), t.Context()
	f.send(client.Message{Body: []byte("a")}, client.Message{Body: []byte("b")})
	stored, late, result := f.claimJob(), f.claimJob(), client.JobResult{Body: []byte("six hours of work")}
	for range 2 {
		noError(t, f.c.AckJobWithResult(ctx, stored, result))
	}
	noError(t, f.c.DeadLetterJob(ctx, late, "timed out"))
	wantSame(t, "the late result is refused", errors.Is(f.c.AckJobWithResult(ctx, late, result), client.ErrClaimLost), true)
}

func TestRunningJobsFinishAfterARename(t *testing.T) {
	t.Parallel()
	for name, start := range workerKinds() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newResultFixture(t)
			sent := f.send(client.Message{Body: []byte("file 2000000")})[0]
			start(f, func(ctx context.Context, m *client.Received) error {
				if _, err := f.c.RenameTopic(ctx, "videos", "clips", client.RenameOptions{}); err != nil {
					return err
				}
				return returnsSize(t)(ctx, m)
			})
			wait.For(t, "the result", func() bool {
				status, err := f.c.GetResult(t.Context(), "clips", "encode", sent.JobID(), client.ResultOptions{})
				return err == nil && status.State == client.JobSucceeded
			})
		})
	}
}
