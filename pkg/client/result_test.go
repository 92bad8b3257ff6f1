package client_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// newResultFixture is newTargetFixture with the result topic "done" and lookups.
func newResultFixture(t *testing.T) *targetFixture {
	t.Helper()
	f := newTargetFixture(t, client.SubscriptionConfig{MaxDeliveries: new(1)})
	must(f.c.CreateTopic(t.Context(), "done", client.TopicConfig{}))(t)
	config := client.SubscriptionConfig{ResultTopic: new("done"), ResultLookup: client.Seconds(time.Hour)}
	must(f.c.UpdateSubscription(t.Context(), "videos", "encode", config))(t)
	return f
}

func (f *targetFixture) consume(handler client.Handler) {
	consumer := must(client.NewConsumer(f.c, "videos", f.subscription, client.ConsumerOptions{OnError: f.options().OnError}))(f.t)
	var running sync.WaitGroup
	running.Go(func() { _ = consumer.Run(f.t.Context(), handler) })
	f.t.Cleanup(running.Wait)
}

func (f *targetFixture) awaitResult(sent client.Result) *client.JobStatus {
	f.t.Helper()
	return must(f.c.WaitForResult(f.t.Context(), "videos", "encode", sent.JobID(), client.ResultOptions{}))(f.t)
}

// wantResult waits for a job's result, and compares it with that of returnsSize.
func (f *targetFixture) wantResult(sent client.Result, size int) {
	f.t.Helper()
	status := f.awaitResult(sent)
	if status.State != client.JobSucceeded {
		f.t.Fatalf("got %+v with the errors %v, want a result", status, f.errors)
	}
	body := must(status.Result.Bytes(f.t.Context()))(f.t)
	wantSame(f.t, "size and type", []any{bytes.Count(body, []byte("x")), status.Result.ContentType()}, []any{size, "text/plain"})
}

// returnsSize returns a handler for the bodies "bytes N" and "file N", whose results have N bytes. It fails for other bodies.
func returnsSize(t *testing.T) client.Handler {
	dir := t.TempDir()
	return func(ctx context.Context, m *client.Received) error {
		kind, text, _ := strings.Cut(string(m.Body), " ")
		size, err := strconv.Atoi(text)
		body, headers := bytes.Repeat([]byte("x"), size), map[string]string{queue.HeaderContentType: "text/plain"}
		if kind != "file" {
			m.SetResult(body, headers)
			return err
		}
		path := filepath.Join(dir, m.ID.String())
		return errors.Join(os.WriteFile(path, body, 0o600), m.SetResultFile(ctx, path, headers), os.Remove(path))
	}
}

// workerKinds has a function for each way to run a handler.
func workerKinds() map[string]func(*targetFixture, client.Handler) {
	return map[string]func(*targetFixture, client.Handler){
		"consumer": (*targetFixture).consume,
		"synchronous": func(f *targetFixture, h client.Handler) {
			f.trigger(client.TriggerConfig{BatchSize: 100}, f.webhook(h, 0))
		},
		"asynchronous": func(f *targetFixture, h client.Handler) { f.trigger(asyncMode(time.Hour), f.webhook(h, 0)) },
	}
}

func TestSenderGetsTheResultFromEachKindOfWorker(t *testing.T) {
	t.Parallel()
	for name, start := range workerKinds() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newResultFixture(t)
			sent := make(map[int]client.Result)
			for size, kind := range map[int]string{0: "bytes", 5: "file", 2 << 20: "bytes", 17 << 20: "file"} {
				sent[size] = f.send(client.Message{Body: []byte(kind + " " + strconv.Itoa(size))})[0]
			}
			failing := f.send(client.Message{Body: []byte("invalid")})[0]
			status := must(f.c.GetResult(t.Context(), "videos", "encode", failing.JobID(), client.ResultOptions{ResultTopic: "done"}))(t)
			wantSame(t, "state before the start", status.State, client.JobPending)
			start(f, returnsSize(t))
			for size, job := range sent {
				f.wantResult(job, size)
			}
			wantSame(t, "result of a failed job", f.awaitResult(failing).Result, nil)
			wantSame(t, "dead letter", string(f.deadLetter().Body), "invalid")
		})
	}
}

func TestResultWithoutAResultTopicFailsItsMessage(t *testing.T) {
	t.Parallel()
	for name, start := range workerKinds() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newTargetFixture(t, client.SubscriptionConfig{MaxDeliveries: new(1)})
			sent := f.send(client.Message{Body: []byte("bytes 5")})[0]
			start(f, returnsSize(t))
			if reason, _ := f.deadLetter().Header(queue.HeaderDeadReason); !strings.Contains(reason, "no_result_topic") {
				t.Errorf("got the reason %q", reason)
			}
			_, err := f.c.WaitForResult(t.Context(), "videos", "encode", sent.JobID(), client.ResultOptions{})
			wantSame(t, "lookups are disabled", errors.Is(err, client.ErrResultLookupDisabled), true)
		})
	}
}

func TestResultsThatExceedAResponseAreUploaded(t *testing.T) {
	t.Parallel()
	const size, jobs = 250_000, 24
	f := newResultFixture(t)
	var sent []client.Result
	for range jobs {
		sent = append(sent, f.send(client.Message{Body: []byte("bytes " + strconv.Itoa(size))})...)
	}
	workerKinds()["synchronous"](f, returnsSize(t))
	for _, job := range sent {
		f.wantResult(job, size)
	}
}

func TestJobWaitsForItsResultTopic(t *testing.T) {
	t.Parallel()
	f := newResultFixture(t)
	next := f.queueEvents(queue.MinJobTimeout)
	sent := f.send(client.Message{Body: []byte("bytes 5")})[0]
	event := next()
	expires := f.pending()[0].ClaimExpiresAt.Millis()
	noError(t, f.c.DeleteTopic(t.Context(), "done"))
	done := make(chan error, 1)
	go func() {
		_, err := f.lambda(f.c, returnsSize(t)).Invoke(t.Context(), event)
		done <- err
	}()
	wait.For(t, "an extension", func() bool {
		return f.pending()[0].ClaimExpiresAt.Millis().Sub(expires) > 30*time.Second
	})
	must(f.c.CreateTopic(t.Context(), "done", client.TopicConfig{}))(t)
	noError(t, wait.Receive(t, "the end of the invocation", done))
	f.wantResult(sent, 5)
}

func TestWaitForEnd(t *testing.T) {
	t.Parallel()
	f := newResultFixture(t)
	f.send(client.Message{Body: []byte("bytes 1")}, client.Message{Body: []byte("invalid")})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := f.c.WaitForEnd(ended, "videos", "encode")
	wantSame(t, "canceled", errors.Is(err, context.Canceled), true)
	_, err = f.c.WaitForEnd(t.Context(), "videos", "absent")
	wantSame(t, "not found", errors.Is(err, client.ErrSubscriptionNotFound), true)
	must(f.c.SealTopic(t.Context(), "videos", client.SealOptions{}))(t)
	f.consume(returnsSize(t))
	wantSame(t, "end", must(f.c.WaitForEnd(t.Context(), "videos", "encode"))(t).Status.End, true)
}
