package backfill

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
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
