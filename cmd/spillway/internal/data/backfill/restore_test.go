package backfill

import (
	"net/http/httptest"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// restorable is a fixture whose topics can be lost and restored.
type restorable struct {
	*fixture
	stores *teststore.Stores
	sys    *testsys.System
	backup topicrestore.Source
}

func newRestorable(t *testing.T) *restorable {
	stores := teststore.New(t, teststore.Options{Running: true})
	f := &restorable{stores: stores, sys: testsys.New(stores, system.Deps{})}
	server := httptest.NewServer(rest.New(f.sys.Process.System, rest.Deps{}))
	t.Cleanup(server.Close)
	f.fixture = &fixture{T: t, url: server.URL}
	var err error
	f.client, err = client.New(server.URL, client.Options{})
	f.must(err)
	t.Cleanup(f.client.Close)
	return f
}

func (f *restorable) backUp() {
	f.backup = topicrestore.Source{Records: f.stores.Records.Clone(), Objects: f.stores.Objects.Clone()}
}

func (f *restorable) restore(req topicrestore.Request) {
	f.Helper()
	f.must(topicrestore.Restore(f.Context(), f.backup, topicrestore.Target{System: f.sys.Process.System, Blob: f.stores.Blob}, req))
}

// replace deletes topics, and restores them.
func (f *restorable) replace(names ...string) {
	f.Helper()
	for _, name := range names {
		f.must(f.client.DeleteTopic(f.Context(), name))
		f.restore(topicrestore.Request{Topic: name})
	}
}

func TestRestoredBackfillKeepsItsOutcomes(t *testing.T) {
	for _, name := range []string{"current", "older"} {
		t.Run(name, func(t *testing.T) {
			f, ctx := newRestorable(t), t.Context()
			jobs := f.jobs(numberedJobs(3)...)
			if name == "older" {
				f.storeOlder(name, jobs, 5)
			}
			f.must(send(ctx, f.client, name, jobs, Options{}))
			f.echo(name, "job 1")
			f.backUp()

			// A copy beside the original must not take that one's topics with it.
			f.restore(topicrestore.Request{Topic: name, As: "copy"})
			f.must(f.open("copy").Remove(ctx))
			f.wantTopics("", name, name+".dead", name+".done", name+".results")

			f.backUp()
			f.replace(name+".results", name+".dead", name+".done", name)
			status := f.waitForEnd(name)
			if status.State != wire.JobQueueFinished || status.Totals != (wire.Totals{Succeeded: 2, DeadLettered: 1}) {
				t.Errorf("got %+v, want a finished backfill with 2 successes and a failure", status)
			}
			f.wantBodies("the results", f.open(name).Results(ctx, status), "job 0", "job 2")
			f.wantBodies("the failures", f.open(name).Failures(ctx, status), "job 1")

			f.retry(name, status)
			retry := f.echo(name + ".retry")
			f.backUp()
			f.replace(name + ".retry")
			f.wantBodies("the results of the restored retry", f.open(name+".retry").Results(ctx, retry), "job 1")

			f.must(f.open(name).Remove(ctx))
			f.wantTopics("", name+".retry", name+".retry.dead")
		})
	}
}

func TestBackfillThatIsRestoredWhileItIsSentResumes(t *testing.T) {
	f, ctx, messages := newRestorable(t), t.Context(), numberedJobs(5)
	f.must(f.client.CreateTopic(ctx, "shared", client.TopicConfig{}))
	options := Options{Settings: client.SubscriptionConfig{ResultTopic: new("shared")}}
	f.must(send(ctx, f.client, "jobs", f.jobs(client.Message{Body: []byte("of an earlier backfill")}), options))
	f.echo("jobs")
	f.must(f.open("jobs").Remove(ctx))
	f.stores.Advance(time.Second)

	jobs := f.jobs(messages...)
	f.must(Create(ctx, f.client, "jobs", jobs, options))
	f.sendSome("jobs", jobs, false)
	first := testsys.Receipts(f.sys.Claim("jobs", Subscription, 1))[0]
	f.must(f.sys.Results.Ack(ctx, "jobs", Subscription, []result.Result{{Receipt: first, Body: []byte("before")}}))
	f.backUp()
	f.replace("jobs")
	f.must(f.client.ResumeSubscription(ctx, "jobs", Subscription))
	f.must(send(ctx, f.client, "jobs", jobs, options))
	f.wantJobs("jobs", messages)
	f.wantBodies("the results", f.open("jobs").Results(ctx, f.echo("jobs")), "before", "job 1", "job 2", "job 3", "job 4")
}
