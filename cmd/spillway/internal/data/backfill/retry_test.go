package backfill

import (
	"context"
	"errors"
	"iter"
	"slices"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// retry sends the failures of a backfill as NAME.retry, and returns the status of that.
func (f *fixture) retry(name string, status *Status) *Status {
	f.Helper()
	source := f.open(name)
	jobs, err := source.FailedJobs(f.Context(), status)
	f.must(err)
	defer jobs.Close()
	f.must(source.SetRetry(f.Context(), source.RetryName()))
	f.must(send(f.Context(), f.client, source.RetryName(), jobs, Options{}))
	status, err = f.open(source.RetryName()).Status(f.Context())
	f.must(err)
	return status
}

// echo runs a backfill to its end. Each job has its body as the result, except for those that fail.
func (f *fixture) echo(name string, failing ...string) *Status {
	f.Helper()
	consumer, err := client.NewConsumer(f.client, name, Subscription, client.ConsumerOptions{Parallelism: 1, OnError: func(error) {}})
	f.must(err)
	err = consumer.Run(f.Context(), func(ctx context.Context, m *client.Received) error {
		body, err := m.Bytes(ctx)
		if err != nil || slices.Contains(failing, string(body)) {
			return client.DeadLetter(errors.New("failed"))
		}
		m.SetResult(body, nil)
		return nil
	})
	if !errors.Is(err, client.ErrEndOfTopic) {
		f.Fatal(err)
	}
	return f.waitForEnd(name)
}

func (f *fixture) wantBodies(what string, messages iter.Seq2[*client.Received, error], want ...string) {
	f.Helper()
	var got []string
	for m, err := range messages {
		f.must(err)
		body, err := m.Bytes(f.Context())
		f.must(err)
		got = append(got, string(body))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		f.Errorf("%s: got %q, want %q", what, got, want)
	}
}

func TestRetryAddsToTheSameResultsAndAnnouncements(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.must(f.client.CreateTopic(ctx, "shared", client.TopicConfig{}))
	f.must(send(ctx, f.client, "stranger", f.jobs(client.Message{Body: []byte("other")}), Options{Settings: client.SubscriptionConfig{ResultTopic: new("shared")}}))
	f.echo("stranger")
	for name, resultTopic := range map[string]*string{"own": nil, "given": new("shared")} {
		options := Options{Settings: client.SubscriptionConfig{ResultTopic: resultTopic, MaxDeliveries: new(9)}, Warn: func(string) {}}
		f.must(send(ctx, f.client, name, f.jobs(numberedJobs(3)...), options))
		first := f.echo(name, "job 1", "job 2")
		f.retry(name, first)
		wantConflict(t, f.open(name).Remove(ctx), "has not ended")
		second := f.echo(name+".retry", "job 2")
		f.retry(name+".retry", second)
		f.echo(name + ".retry2")

		f.wantBodies("the results", f.open(name).Results(ctx, first), "job 0", "job 1", "job 2")
		f.wantBodies("the results of the retry", f.open(name+".retry").Results(ctx, second), "job 1", "job 2")
		f.wantBodies("the failures of the retry", f.open(name+".retry").Failures(ctx, second), "job 2")
		f.wantAnnouncements(name, 3)
		f.wantTopics(name+".retry", name+".retry", name+".retry.dead", name+".retry2", name+".retry2.dead")
		if n, err := f.open(name).Successes(ctx, first); err != nil || n != 3 {
			t.Errorf("got %d successes and %v, want 3", n, err)
		}
		if sub, err := f.client.GetSubscriptionSettings(ctx, name+".retry2", Subscription); err != nil || *sub.Config.MaxDeliveries != 9 {
			t.Errorf("got %+v, %v; want the inherited max_deliveries", sub, err)
		}
	}
}

func TestRetryGetsItsOwnTopicsAfterItsSourceHasLostThem(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.must(send(ctx, f.client, "jobs", f.jobs(numberedJobs(1)...), Options{}))
	f.retry("jobs", f.echo("jobs", "job 0"))
	second := f.echo("jobs.retry", "job 0")
	f.must(f.open("jobs").Remove(ctx))
	f.retry("jobs.retry", second)
	f.wantBodies("the results", f.open("jobs.retry2").Results(ctx, f.echo("jobs.retry2")), "job 0")
	f.wantAnnouncements("jobs.retry2", 1)
}

func TestRetriesKeepTheIDsOfTheJobs(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	crowded := client.Message{Body: []byte("crowded"), Headers: make(map[string]string)}
	for i := range queue.MaxHeaders {
		crowded.Headers["h"+strconv.Itoa(i)] = "v"
	}
	large := string(make([]byte, maxInlineBytes+1))
	f.must(send(ctx, f.client, "jobs", f.jobs(client.Message{Body: []byte("small")}, client.Message{Body: []byte(large)}, crowded), Options{}))
	// The job without room for the header is last, and is retried under a new ID.
	ids := func(messages iter.Seq2[*client.Received, error]) (ids []string) {
		for m, err := range messages {
			f.must(err)
			ids = append(ids, m.JobID())
		}
		return ids
	}
	first := f.echo("jobs", "small", large, "crowded")
	want := ids(f.open("jobs").Failures(ctx, first))
	f.retry("jobs", first)
	second := f.echo("jobs.retry", "small", large, "crowded")
	f.retry("jobs.retry", second)
	f.echo("jobs.retry2")
	for _, got := range [][]string{ids(f.open("jobs.retry").Failures(ctx, second)), ids(f.open("jobs").Results(ctx, first))} {
		if len(got) != 3 || !slices.Contains(got, want[0]) || !slices.Contains(got, want[1]) {
			t.Errorf("got the jobs %v, want three with %v", got, want[:2])
		}
	}
}

func TestCancelKeepsTheFailuresFromBeforeASeek(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.must(send(ctx, f.client, "jobs", f.jobs(numberedJobs(2)...), Options{}))
	f.echo("jobs", "job 1")
	f.must(f.client.Seek(ctx, "jobs", Subscription, client.Position{Word: client.Earliest}))
	f.must(f.open("jobs").Cancel(ctx))
	f.wantBodies("failures", f.open("jobs").Failures(ctx, f.waitForEnd("jobs")), "job 1")
}
