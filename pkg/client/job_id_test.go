package client_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestJobKeepsItsIDThroughADelayAndARetry(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	ctx := t.Context()
	job := must(q.Submit(ctx, client.Message{Body: []byte("input"), Delay: new(time.Second)}))(t)
	_, err := job.DeadLetter(ctx)
	wantSame(t, "the dead letter of a pending job", errors.Is(err, client.ErrMessageNotFound), true)

	var repaired atomic.Bool
	failures := make(chan error, 2)
	consumer := must(client.NewConsumer(f.c, "videos", "workers", client.ConsumerOptions{OnError: func(err error) { failures <- err }}))(t)
	running, stop := context.WithCancel(ctx)
	stopped := make(chan error)
	go func() {
		stopped <- consumer.Run(running, client.Returning(func(ctx context.Context, m *client.Received) (string, error) {
			if !repaired.Load() {
				panic("no codec")
			}
			if status, err := job.Status(ctx); err != nil || status.Started.IsZero() || status.MessageID != m.ID.String() {
				t.Errorf("the running job has the status %+v, %v", status, err)
			}
			return m.JobID(), nil
		}))
	}()
	defer func() {
		stop()
		if err := <-stopped; err != nil {
			t.Errorf("the worker has ended with %v", err)
		}
	}()
	if err := <-failures; !strings.HasPrefix(err.Error(), "job "+job.ID+": ") {
		t.Errorf("the failure is reported as %q", err)
	}
	_, err = job.Result(ctx)
	_, failed := errors.AsType[*client.JobFailedError](err)
	status, letter := must(job.Status(ctx))(t), must(job.DeadLetter(ctx))(t)
	wantSame(t, "status", []any{failed, status.DeadLetter.ID, status.Submitted.IsZero(), status.Ended.After(status.Submitted)},
		[]any{true, letter.ID.String(), false, true})
	wantSame(t, "dead letter", []any{letter.JobID(), string(letter.Body), letter.Headers()[queue.HeaderDeadStackTrace] != ""}, []any{job.ID, "input", true})

	repaired.Store(true)
	must(job.Retry(ctx))(t)
	wantSame(t, "the IDs of the handler and the result", []string{resultText(t, job), must(job.Result(ctx))(t).JobID()}, []string{job.ID, job.ID})
}

func TestRemovedJobFailsWithItsReason(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	job := submit(t, q, "never runs")
	must(f.c.PurgeSubscription(t.Context(), "videos", "workers"))(t)
	_, err := job.Result(t.Context())
	removed, _ := errors.AsType[*client.JobRemovedError](err)
	wantSame(t, "error", removed, &client.JobRemovedError{ID: job.ID, Reason: client.RemovedPurged})
}

func TestPendingChangeFollowsARetry(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	ctx, job := t.Context(), submit(t, q, "input")
	change := func(action string, ids ...string) *client.PendingResult {
		return must(f.c.ChangePending(ctx, "videos", "workers", client.PendingRequest{Action: action, IDs: ids}))(t)
	}
	for range 2 {
		must(f.c.Claim(ctx, "videos", "workers", client.ClaimOptions{}))(t)
		both := change(wire.ActionDeadLetter, job.ID, must(job.Status(ctx))(t).MessageID)
		wantSame(t, "a job under both of its IDs", both, &client.PendingResult{Changed: 1})
		wantSame(t, "the dead letter", must(f.c.GetJobMessage(ctx, "videos.dead", job.ID))(t).ID, must(job.DeadLetter(ctx))(t).ID)
		must(job.Retry(ctx))(t)
	}
	must(f.c.Claim(ctx, "videos", "workers", client.ClaimOptions{}))(t)
	wantSame(t, "a skip", change(wire.ActionSkip, job.ID).Changed, uint64(1))
	wantSame(t, "the ID of an unchanged job", change(wire.ActionSkip, job.ID).Unchanged[0].ID, job.ID)
	wantSame(t, "a skipped job", must(job.Status(ctx))(t).State, client.JobCancelled)
}

func TestOnlyAResultThatIsGoneFailsASuccess(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	ctx, without, with := t.Context(), submit(t, q, ""), submit(t, q, "result")
	f.consume(func(_ context.Context, m *client.Received) error {
		if len(m.Body) > 0 {
			m.SetResult(m.Body, nil)
		}
		return nil
	})
	wantSame(t, "results", []any{must(without.Result(ctx))(t) == nil, resultText(t, with)}, []any{true, "result"})
	must(f.c.PurgeTopic(ctx, "videos.results"))(t)
	_, err := with.Result(ctx)
	wantSame(t, "a purged result", []any{errors.Is(err, client.ErrJobUnknown), must(with.Status(ctx))(t).State}, []any{true, client.JobSucceeded})
}
