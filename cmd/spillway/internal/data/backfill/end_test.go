package backfill

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (f *fixture) wantAnnouncements(name string, want uint64) {
	f.Helper()
	if topic, err := f.client.GetTopic(f.Context(), name+".done"); err != nil || topic.Messages.Stored != want {
		f.Errorf("got %+v, %v; want %d announcements", topic, err, want)
	}
}

func TestCancelResumesAfterAKillInEachRequest(t *testing.T) {
	f := newFixture(t)
	messages := numberedJobs(5)
	jobs := f.jobs(messages...)
	f.eachKill(func(name string, interrupt func(func(context.Context, *client.Client) error)) {
		f.sendSome(name, jobs, false)
		cancel := func(ctx context.Context, c *client.Client) error {
			b, err := Open(ctx, c, name)
			if err != nil {
				return err
			}
			return b.Cancel(ctx)
		}
		interrupt(cancel)
		f.must(cancel(t.Context(), f.client))
		f.must(send(t.Context(), f.client, name, jobs, Options{}))
		if got := f.waitForEnd(name); got.State != wire.JobQueueCancelled || got.Totals != (wire.Totals{Cancelled: 2}) || got.NotSent != 3 {
			t.Errorf("got %+v, want a cancelled backfill with 2 jobs cancelled and 3 not sent", got)
		}
		f.wantJobs(name, messages[:2])
		f.wantAnnouncements(name, 1)
	})
}

func TestCancelDoesNotWaitForRunningJobs(t *testing.T) {
	f := newFixture(t)
	f.must(send(t.Context(), f.client, "jobs", f.jobs(numberedJobs(5)...), Options{}))
	if running, err := f.client.Claim(t.Context(), "jobs", Subscription, client.ClaimOptions{MaxMessages: 2, VisibilityTimeout: time.Hour}); len(running) != 2 {
		t.Fatalf("claimed %v, %v", running, err)
	}
	b, err := Open(t.Context(), f.client, "jobs")
	f.must(err)
	f.must(b.Cancel(t.Context()))
	if got := f.waitForEnd("jobs"); got.State != wire.JobQueueCancelled || got.Totals != (wire.Totals{Cancelled: 5}) {
		t.Errorf("got %+v, want a cancelled backfill with 5 jobs cancelled", got)
	}
}

// work runs the jobs of a backfill to its end, in order. Those without a key succeed, and the others fail.
func (f *fixture) work(name string) *Status {
	f.Helper()
	consumer, err := client.NewConsumer(f.client, name, Subscription, client.ConsumerOptions{Parallelism: 1, OnError: func(error) {}})
	f.must(err)
	err = consumer.Run(f.Context(), func(_ context.Context, m *client.Received) error {
		if len(m.Key) > 0 {
			return client.DeadLetter(errors.New("has a key"))
		}
		return nil
	})
	if !errors.Is(err, client.ErrEndOfTopic) {
		f.Fatal(err)
	}
	return f.waitForEnd(name)
}

func TestRetryResumesAfterAKillInEachRequest(t *testing.T) {
	f, messages := newFixture(t), sampleJobs(t)
	f.must(f.client.CreateTopic(t.Context(), "shared", client.TopicConfig{Scaling: &client.Scaling{MinSegments: new(3)}}))
	options := Options{Settings: client.SubscriptionConfig{DeadLetterTopic: new("shared"), Ordering: new(wire.OrderingKey)}}

	// The dead letters of an earlier backfill of the same name stay in the shared topic.
	f.must(send(t.Context(), f.client, "source", f.jobs(client.Message{Key: []byte("earlier")}), options))
	f.work("source")
	f.must(f.open("source").Remove(t.Context()))

	f.must(send(t.Context(), f.client, "source", f.jobs(messages...), options))
	status := f.work("source")
	failed := slices.DeleteFunc(slices.Clone(messages), func(m client.Message) bool { return len(m.Key) == 0 })
	ids := make(map[string]string)
	for m, err := range readTopic(t.Context(), f.client, "source") {
		f.must(err)
		body, err := m.Bytes(t.Context())
		f.must(err)
		ids[describe(m.Key, body, m.Headers())] = m.ID.String()
	}
	for i, m := range failed {
		failed[i].Headers = map[string]string{queue.HeaderJobID: ids[describe(m.Key, m.Body, m.Headers)]}
		maps.Copy(failed[i].Headers, m.Headers)
	}
	f.eachKill(func(name string, interrupt func(func(context.Context, *client.Client) error)) {
		retry := func(ctx context.Context, c *client.Client) error {
			source, err := Open(ctx, c, "source")
			if err != nil {
				return err
			}
			jobs, err := source.FailedJobs(ctx, status)
			if err != nil {
				return err
			}
			defer jobs.Close()
			return send(ctx, c, name, jobs, Options{})
		}
		interrupt(retry)
		f.must(retry(t.Context(), f.client))
		f.wantJobs(name, failed)
	})
}

func TestRetryName(t *testing.T) {
	for want, b := range map[string]Backfill{
		"a.retry":       {Name: "a"},
		"a.retry2":      {Name: "a.retry", RetryOf: "a"},
		"a.retry10":     {Name: "a.retry9", RetryOf: "a.retry8"},
		"other.retry":   {Name: "other", RetryOf: "a"},
		"a.retry.retry": {Name: "a.retry"},
	} {
		if got := b.RetryName(); got != want {
			t.Errorf("%s: got %s, want %s", b.Name, got, want)
		}
	}
}
