package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// newJobQueueFixture returns a server with the job queue "videos", whose jobs have two attempts without a backoff.
func newJobQueueFixture(t *testing.T) (*targetFixture, *client.JobQueue) {
	t.Helper()
	s := spillwaytest.StartInTestMode(t)
	settings := client.SubscriptionConfig{MaxDeliveries: new(2), Backoff: &[]float64{0.001}, MaxInFlightPerKey: new(1)}
	q := must(s.Client.JobQueue(t.Context(), "videos", client.JobQueueConfig{Subscription: settings}))(t)
	return &targetFixture{t: t, c: s.Client, url: s.URL, subscription: "workers"}, q
}

func submit(t *testing.T, q *client.JobQueue, body string) *client.Job {
	t.Helper()
	return must(q.Submit(t.Context(), client.Message{Key: []byte("customer"), Body: []byte(body)}))(t)
}

func awaitProgress(t *testing.T, job *client.Job, want string) *client.JobStatus {
	t.Helper()
	var status *client.JobStatus
	wait.For(t, "the progress "+want, func() bool {
		status = must(job.Status(t.Context()))(t)
		return string(status.Progress) == want
	})
	return status
}

func resultText(t *testing.T, job *client.Job) string {
	t.Helper()
	return string(must(must(job.Result(t.Context()))(t).Bytes(t.Context()))(t))
}

func TestJobQueueIsOpenedOrCreated(t *testing.T) {
	t.Parallel()
	f, _ := newJobQueueFixture(t)
	ctx := t.Context()
	var requests []string
	c := f.clientVia(func(r *http.Request) (*http.Response, error) {
		requests = append(requests, r.Method+" "+r.URL.Path)
		if r.Method == http.MethodPut {
			body := `{"error":{"code":"forbidden","message":"no admin"}}`
			return &http.Response{StatusCode: http.StatusForbidden, Body: io.NopCloser(strings.NewReader(body))}, nil
		}
		return http.DefaultTransport.RoundTrip(r)
	})
	must(c.JobQueue(ctx, "videos", client.JobQueueConfig{}))(t).Job("any")
	wantSame(t, "requests", requests, []string{"POST /v1/topics/videos/job-queue/open"})

	_, err := c.JobQueue(ctx, "other", client.JobQueueConfig{})
	wantSame(t, "creating is left to an admin", errors.Is(err, client.ErrForbidden) && strings.Contains(err.Error(), "an admin must"), true)
	_, err = f.c.ExistingJobQueue(ctx, "other")
	wantSame(t, "a missing queue", errors.Is(err, client.ErrTopicNotFound), true)
	_, err = f.c.JobQueue(ctx, "videos", client.JobQueueConfig{Subscription: client.SubscriptionConfig{Ordering: new("key")}})
	wantSame(t, "another ordering", errors.Is(err, client.ErrSubscriptionExists), true)
	must(f.c.CreateTopic(ctx, "plain", client.TopicConfig{}))(t)
	_, err = f.c.JobQueue(ctx, "plain", client.JobQueueConfig{})
	wantSame(t, "an ordinary topic", errors.Is(err, client.ErrNotJobQueue), true)
}

func TestSubmitTakesEveryKindOfBody(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	ctx, large, path := t.Context(), strings.Repeat("x", 3<<20), filepath.Join(t.TempDir(), "talk")
	noError(t, os.WriteFile(path, []byte("file"), 0o600))
	first := must(q.Submit(ctx, client.Message{Body: []byte("once"), DedupID: "d"}))(t)
	repeat := must(q.Submit(ctx, client.Message{Body: []byte("twice"), DedupID: "d"}))(t)
	wantSame(t, "a repeat", []any{repeat.ID, repeat.Duplicate, first.Duplicate}, []any{first.ID, true, false})
	jobs := map[string]*client.Job{
		" once":                    first,
		" " + large:                submit(t, q, large),
		`application/json {"a":1}`: must(q.SubmitJSON(ctx, client.Message{}, map[string]int{"a": 1}))(t),
		"video/mp4 file":           must(q.SubmitFile(ctx, client.Message{}, path, client.UploadOptions{ContentType: "video/mp4"}))(t),
		" reader":                  must(q.SubmitReader(ctx, client.Message{}, bytes.NewBufferString("reader"), 6, client.UploadOptions{}))(t),
		" delayed":                 must(q.Submit(ctx, client.Message{Body: []byte("delayed"), Delay: new(time.Second)}))(t),
	}
	f.consume(client.Returning(func(_ context.Context, m *client.Received) (string, error) {
		return m.ContentType() + " " + string(m.Body), nil
	}))
	for want, job := range jobs {
		if got := resultText(t, q.Job(job.ID)); got != want {
			t.Errorf("got the result %.40q, want %.40q", got, want)
		}
	}
	ended, cancel := context.WithCancel(ctx)
	cancel()
	_, err := q.Submit(ended, client.Message{})
	wantSame(t, "a submit with an ended context", []any{errors.Is(err, context.Canceled), must(q.Status(ctx))(t).Jobs}, []any{true, uint64(len(jobs))})
}

func TestReaderAtItsEndIsRefused(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	ctx, read := t.Context(), strings.NewReader("film")
	must(io.Copy(io.Discard, read))(t)
	_, submitErr := q.SubmitReader(ctx, client.Message{}, read, int64(read.Len()), client.UploadOptions{})
	_, uploadErr := f.c.Upload(ctx, "videos", read, 0)
	resultErr := client.Returning(func(context.Context, *client.Received) (any, error) { return read, nil })(ctx, new(client.Received))
	for _, err := range []error{submitErr, uploadErr, resultErr} {
		if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "positioned at its end") {
			t.Errorf("got %v", err)
		}
	}
	must(q.SubmitReader(ctx, client.Message{}, strings.NewReader(""), 0, client.UploadOptions{}))(t)
	if _, err := q.SubmitJSON(ctx, client.Message{}, []any{read}); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("a reader as JSON: got %v", err)
	}
}

func TestWaitInsideAHandlerEndsWithItsCancellation(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	awaited := submit(t, must(f.c.JobQueue(t.Context(), "idle", client.JobQueueConfig{}))(t), "never runs")
	ended := make(chan error, 1)
	f.consume(func(ctx context.Context, m *client.Received) error {
		noError(t, m.Progress(1))
		_, err := awaited.Result(ctx)
		ended <- err
		return err
	})
	job := submit(t, q, "waits")
	awaitProgress(t, job, "1")
	must(job.Cancel(t.Context()))(t)
	if err := wait.Receive(t, "the end of the wait", ended); !errors.Is(err, context.Canceled) || errors.Is(err, client.ErrJobCancelled) {
		t.Errorf("got %v, want the end of the context, and not a cancel of the awaited job", err)
	}
}

func TestJobEndsInEachWayWithEachKindOfWorker(t *testing.T) {
	t.Parallel()
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	for name, start := range workerKinds() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, q := newJobQueueFixture(t)
			ctx := t.Context()
			var repaired atomic.Bool
			stopped := make(chan struct{})
			start(f, client.Returning(func(ctx context.Context, m *client.Received) (any, error) {
				switch body := string(m.Body); {
				case body == "resume" && m.LastProgress() == nil:
					return nil, errors.Join(m.Progress(1), m.Progress(map[string]string{"at": "é"}), errors.New("interrupted"))
				case body == "resume":
					return m.LastProgress(), nil
				case body == "fail" && !repaired.Load():
					return nil, errors.New("no codec")
				case body == "hang":
					defer close(stopped)
					err := m.Progress(40)
					<-ctx.Done()
					return "late", err
				case body == "invalid":
					return func() {}, nil
				case body == "silent":
					return nil, errors.Join(m.Progress(50), m.Progress(100))
				}
				return "done", nil
			}))

			resumed := must(q.Submit(ctx, client.Message{Body: []byte("resume"), Headers: map[string]string{"traceparent": parent}}))(t)
			result := must(resumed.Result(ctx))(t)
			wantSame(t, "result", []string{string(result.Body), result.ContentType(), result.TraceContext().Parent},
				[]string{`{"at":"\u00e9"}`, "application/json", parent})
			wantSame(t, "a late cancel", must(resumed.Cancel(ctx))(t), client.JobCancelResult{State: client.JobSucceeded})
			silent := submit(t, q, "silent")
			wantSame(t, "no result", must(silent.Result(ctx))(t), nil)
			wantSame(t, "last progress", string(must(silent.Status(ctx))(t).Progress), "100")

			_, err := submit(t, q, "invalid").Result(ctx)
			failure, _ := errors.AsType[*client.JobFailedError](err)
			if failure == nil || failure.Attempts != 1 || !strings.Contains(failure.Reason, "func(), which cannot be a result") {
				t.Errorf("a value that is no result: got %v", err)
			}

			failing := submit(t, q, "fail")
			_, err = failing.Result(ctx)
			failure, _ = errors.AsType[*client.JobFailedError](err)
			if failure == nil || failure.Attempts != 2 {
				t.Errorf("a failed job: got %#v", err)
			}
			repaired.Store(true)
			wantSame(t, "retried", must(failing.Retry(ctx))(t).Retried, true)
			wantSame(t, "result after the retry", resultText(t, failing), "done")

			hanging := submit(t, q, "hang")
			status := awaitProgress(t, hanging, "40")
			wantSame(t, "status", []any{status.State, status.Phase, string(status.Key), status.Attempts},
				[]any{client.JobPending, client.PhaseRunning, "customer", uint32(1)})
			next := submit(t, q, "next")
			wantSame(t, "cancel", must(hanging.Cancel(ctx))(t), client.JobCancelResult{Cancelled: true, Running: true, State: client.JobCancelled})
			wait.Receive(t, "the end of the handler", stopped)
			wantSame(t, "result of the key's next job", resultText(t, next), "done")
			_, err = hanging.Result(ctx)
			wantSame(t, "a cancelled job's result", errors.Is(err, client.ErrJobCancelled), true)
			wantSame(t, "the cancel is reported as a failure", f.reported(client.ErrJobCancelled) || f.reported(context.Canceled), false)
		})
	}
}

//checks:realtime the job stays pending, so the wait times out however late
func TestResultOfAPendingOrUnknownJob(t *testing.T) {
	t.Parallel()
	_, q := newJobQueueFixture(t)
	job := must(q.Submit(t.Context(), client.Message{Delay: new(time.Hour)}))(t)
	status := must(job.Status(t.Context()))(t)
	wantSame(t, "a delayed job", []any{status.Phase, status.Due.IsZero()}, []any{client.PhaseDelayed, false})
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := job.Result(ctx)
	wantSame(t, "timed out", errors.Is(err, context.DeadlineExceeded), true)
	wantSame(t, "retried", must(job.Retry(t.Context()))(t), client.JobRetryResult{State: client.JobPending})

	unknown := q.Job("0123456789abcdef-7")
	_, statusErr := unknown.Status(t.Context())
	_, resultErr := unknown.Result(t.Context())
	_, cancelErr := unknown.Cancel(t.Context())
	for _, err := range []error{statusErr, resultErr, cancelErr} {
		if !errors.Is(err, client.ErrJobUnknown) {
			t.Errorf("an unknown ID: got %v", err)
		}
	}
}

func TestContainerReportsProgressAndLearnsOfACancel(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	ctx, next := t.Context(), f.queueEvents(time.Hour)
	job := submit(t, q, "talk")
	var reference client.JobReference
	must(f.lambda(f.c, func(_ context.Context, m *client.Received) (err error) {
		reference, err = m.HandOff()
		return errors.Join(err, m.Progress(1), m.Progress(2))
	}).Invoke(ctx, next()))(t)
	wantSame(t, "progress after the invocation", string(must(job.Status(ctx))(t).Progress), "2")

	wantSame(t, "cancelled", must(f.c.ReportProgress(ctx, reference, 3))(t), false)
	wantSame(t, "progress", string(must(job.Status(ctx))(t).Progress), "3")
	must(job.Cancel(ctx))(t)
	wantSame(t, "cancelled", must(f.c.ReportProgress(ctx, reference, 4))(t), true)
	wantSame(t, "code of an extension", queue.CodeOf(f.c.ExtendJob(ctx, reference, time.Hour)), queue.CodeJobCancelled)
	err := f.c.AckJobWithResult(ctx, reference, client.JobResult{Body: make([]byte, 1<<20)})
	wantSame(t, "an uploaded result is refused", errors.Is(err, client.ErrJobCancelled), true)
	submit(t, q, "the key's next job")
	next()
}

func TestJobThatIsCancelledBeforeItsEventArrivesDoesNotStart(t *testing.T) {
	t.Parallel()
	f, q := newJobQueueFixture(t)
	next := f.queueEvents(time.Hour)
	job := submit(t, q, "talk")
	event := next()
	must(job.Cancel(t.Context()))(t)
	must(f.lambda(f.c, func(context.Context, *client.Received) error {
		t.Error("the handler was called")
		return nil
	}).Invoke(t.Context(), event))(t)
	submit(t, q, "the key's next job")
	next()
}
