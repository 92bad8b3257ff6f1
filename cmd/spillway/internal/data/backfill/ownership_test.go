package backfill

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (f *fixture) wantTopics(prefix string, want ...string) {
	f.Helper()
	if got := f.topicNames(prefix); !slices.Equal(got, want) {
		f.Errorf("got the topics %q, want %q", got, want)
	}
}

func TestOtherTopicsAreNeverAdopted(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	jobs := f.jobs(numberedJobs(1)...)
	f.must(send(ctx, f.client, "original", jobs, Options{}))
	f.must(f.client.CreateTopic(ctx, "plain", client.TopicConfig{}))
	f.must(f.client.SetLink(ctx, "link", "original"))
	f.must(f.client.ForkTopic(ctx, "original", "fork", client.ForkOptions{}))
	for _, name := range []string{"plain", "link", "fork", "original.results"} {
		wantConflict(t, send(ctx, f.client, name, jobs, Options{}), "is not a backfill")
	}
	if list, err := List(ctx, f.client, ""); err != nil || len(list) != 1 || list[0].Name != "original" {
		t.Errorf("got the list %v, %v; want only the original", list, err)
	}

	f.must(f.client.CreateTopic(ctx, "taken.dead", client.TopicConfig{}))
	wantConflict(t, send(ctx, f.client, "taken", jobs, Options{}), "use it with --dead-letter-topic taken.dead")
	f.wantTopics("taken", "taken.dead")
}

func TestRemoveDeletesOnlyWhatTheBackfillHasCreated(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	jobs := f.jobs(numberedJobs(1)...)

	f.must(f.client.CreateTopic(ctx, "given.results", client.TopicConfig{}))
	f.must(send(ctx, f.client, "given", jobs, Options{Settings: client.SubscriptionConfig{ResultTopic: new("given.results")}}))
	f.must(f.open("given").Remove(ctx))
	f.wantTopics("given", "given.results")

	f.must(send(ctx, f.client, "replaced", jobs, Options{}))
	f.must(f.client.DeleteTopic(ctx, "replaced.results"))
	f.must(f.client.CreateTopic(ctx, "replaced.results", client.TopicConfig{}))
	f.must(f.client.RenameTopic(ctx, "replaced.dead", "replaced.kept", client.RenameOptions{}))
	f.must(f.client.ForkTopic(ctx, "replaced.kept", "replaced.dead", client.ForkOptions{}))
	f.must(f.open("replaced").Remove(ctx))
	f.wantTopics("replaced", "replaced.dead", "replaced.kept", "replaced.results")

	// The second backfill of a name uses a topic that the first one has created.
	f.must(send(ctx, f.client, "again", jobs, Options{}))
	first := f.open("again")
	for _, name := range []string{"again", "again.dead", "again.done"} {
		f.must(f.client.DeleteTopic(ctx, name))
	}
	f.must(send(ctx, f.client, "again", jobs, Options{Settings: client.SubscriptionConfig{ResultTopic: new("again.results")}}))
	wantConflict(t, first.Remove(ctx), "another one has its name")
	f.must(f.open("again").Remove(ctx))
	f.wantTopics("again", "again.results")
}

func TestResultsOfAnotherQueueAreNotTakenListedOrDeleted(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	jobs := f.jobs(numberedJobs(1)...)
	into := func(topic string) client.SubscriptionConfig {
		return client.SubscriptionConfig{ResultTopic: new(topic)}
	}
	f.must(send(ctx, f.client, "a", jobs, Options{}))
	f.must(f.client.JobQueue(ctx, "queue", client.JobQueueConfig{}))
	_, ofQueue := f.client.JobQueue(ctx, "b", client.JobQueueConfig{Subscription: into("a.results")})
	for _, err := range []error{
		ofQueue, send(ctx, f.client, "b", jobs, Options{Settings: into("a.results"), Warn: func(string) {}}),
		send(ctx, f.client, "b", jobs, Options{Settings: into("queue.results"), Warn: func(string) {}}),
		send(ctx, f.client, "b", jobs, Options{Settings: into("queue.dead"), Warn: func(string) {}}),
		send(ctx, f.client, "b", jobs, Options{Settings: client.SubscriptionConfig{DeadLetterTopic: new("a.dead")}, Warn: func(string) {}}),
		send(ctx, f.client, "b", jobs, Options{Settings: client.SubscriptionConfig{CompletionTopic: new("queue.results")}, Warn: func(string) {}}),
	} {
		if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "belongs to another job queue") {
			t.Errorf("got %v, want a refusal of the topic", err)
		}
	}

	// A subscription can still be given that topic, as a backfill could in earlier builds.
	f.must(f.client.CreateTopic(ctx, "plain", client.TopicConfig{}))
	f.must(f.client.CreateSubscription(ctx, "plain", Subscription, into("a.results")))
	f.must(f.client.Produce(ctx, "plain", []client.Message{{Body: []byte("other")}}, client.Guard{}))
	claimed, err := f.client.Claim(ctx, "plain", Subscription, client.ClaimOptions{})
	f.must(err)
	f.must(f.client.AckWithResults(ctx, "plain", Subscription, []client.ResultAck{{Receipt: claimed[0].Receipt, Result: client.JobResult{Body: []byte("other")}}}))
	f.wantBodies("the results", f.open("a").Results(ctx, f.echo("a")), "job 0")
	wantConflict(t, f.open("a").Remove(ctx), "subscription workers of topic plain stores its results in a.results")
	f.must(f.client.DeleteSubscription(ctx, "plain", Subscription))
	f.must(f.open("a").Remove(ctx))
}

func TestRemoveResumesAfterAKillInEachRequest(t *testing.T) {
	f := newFixture(t)
	jobs := f.jobs(numberedJobs(1)...)
	f.eachKill(func(name string, interrupt func(func(context.Context, *client.Client) error)) {
		f.must(send(t.Context(), f.client, name, jobs, Options{}))
		remove := func(ctx context.Context, c *client.Client) error {
			b, err := Open(ctx, c, name)
			if err != nil {
				return err
			}
			return b.Remove(ctx)
		}
		interrupt(remove)
		if left := len(f.topicNames(name)); left > 0 && left < 4 {
			wantConflict(t, send(t.Context(), f.client, name, jobs, Options{}), "was partly removed")
		}
		if err := remove(t.Context(), f.client); !errors.Is(err, client.ErrTopicNotFound) {
			f.must(err)
		}
		f.wantTopics(name)
	})
}
