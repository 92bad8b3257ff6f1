package backfill

import (
	"slices"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// storeOlder stores a backfill as the builds before job queues did, up to a number of their five requests.
func (f *fixture) storeOlder(name string, jobs *Jobs, requests int) {
	f.Helper()
	topic, err := f.client.CreateTopic(f.Context(), name, client.TopicConfig{Attributes: map[string]string{
		"created-by": "backfill", "backfill": name, "backfill-jobs": strconv.FormatUint(jobs.Len(), 10), "backfill-checksum": jobs.checksum(),
	}})
	f.must(err)
	for _, suffix := range []string{".results", ".dead", ".done"}[:min(requests-1, 3)] {
		f.must(f.client.CreateTopic(f.Context(), name+suffix, client.TopicConfig{Attributes: map[string]string{
			"created-by": "backfill", "backfill": name, "backfill-topic-id": string(topic.ID),
		}}))
	}
	if requests == 5 {
		f.must(f.client.CreateSubscription(f.Context(), name, Subscription, client.SubscriptionConfig{
			MaxDeliveries: new(5), ResultTopic: new(name + ".results"), DeadLetterTopic: new(name + ".dead"), CompletionTopic: new(name + ".done"),
		}))
	}
}

func TestOlderBackfillResumesRetriesAndIsRemoved(t *testing.T) {
	f, ctx, messages := newFixture(t), t.Context(), sampleJobs(t)[:4]
	jobs := f.jobs(messages...)
	for requests := 1; requests <= 5; requests++ {
		name := "older" + strconv.Itoa(requests)
		f.storeOlder(name, jobs, requests)
		if got, err := f.open(name).Status(ctx); err != nil || got.State != wire.JobQueueSending || got.NotSent != 4 {
			t.Errorf("%s: got %+v, %v; want 4 jobs that are not sent", name, got, err)
		}
		wantConflict(t, send(ctx, f.client, name, f.jobs(messages[:3]...), Options{}), "the jobs have changed")
		f.must(send(ctx, f.client, name, jobs, Options{}))
		f.wantJobs(name, messages)
		if got := f.retry(name, f.work(name)); got.Jobs != 1 || got.ResultTopic != name+".results" {
			t.Errorf("%s: got the retry %+v, want one job and the same results", name, got)
		}
		f.must(f.open(name + ".retry").Remove(ctx))
		f.must(f.open(name).Remove(ctx))
		f.wantTopics(name)
	}
}

func TestCancelAnnouncesTheEndOfAnOlderIncompleteSetup(t *testing.T) {
	f := newFixture(t)
	f.storeOlder("jobs", f.jobs(numberedJobs(5)...), 1)
	f.must(f.open("jobs").Cancel(t.Context()))
	if got := f.waitForEnd("jobs"); got.State != wire.JobQueueCancelled || got.NotSent != 5 {
		t.Errorf("got %+v, want a cancelled backfill with 5 jobs not sent", got)
	}
	f.wantAnnouncements("jobs", 1)
	if names := f.topicNames("jobs"); !slices.Contains(names, "jobs.dead") {
		t.Errorf("got the topics %q, want jobs.dead among them", names)
	}
}
