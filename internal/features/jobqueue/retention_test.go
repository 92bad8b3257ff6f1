package jobqueue_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func eachDeployment(t *testing.T, test func(f *queues)) {
	for name, profile := range map[string]system.Profile{"embedded": system.Embedded(), "lambda": system.Lambda()} {
		t.Run(name, func(t *testing.T) {
			testsys.Simulate(t, system.Deps{Profile: profile}, func(s *testsys.System) { test(&queues{s, s.T.(*testing.T)}) })
		})
	}
}

// pass runs the leader and the compactor for a time, twice an hour.
func (f *queues) pass(d time.Duration) {
	f.t.Helper()
	for ; d > 0; d -= 30 * time.Minute {
		f.Must(f.Maintenance.Run(f.t.Context(), maintenance.Options{CheckInterval: time.Minute}))
		f.Advance(30 * time.Minute)
		f.Must(f.Compact.Run(f.t.Context()))
	}
}

// runJobs sends and runs a job that succeeds, and one that fails. Their bodies are objects.
func (f *queues) runJobs() {
	f.t.Helper()
	ctx, body := f.t.Context(), bytes.Repeat([]byte("large"), 10_000)
	f.Send("videos", produce.Message{Body: body})
	errs, err := f.Results.Ack(ctx, "videos", workers, []result.Result{{Receipt: testsys.Receipts(f.Claim("videos", workers, 1))[0], Body: body}})
	f.Must(err)
	f.Must(errs[0])
	f.Send("videos", produce.Message{Body: body})
	errs, err = f.Consume.Release(ctx, "videos", workers, testsys.Receipts(f.Claim("videos", workers, 1)), consume.ReleaseOptions{})
	f.Must(err)
	f.Must(errs[0])
}

func (f *queues) wantStored(when string, jobs, results, dead uint64) {
	f.t.Helper()
	got := [...]uint64{f.Status("videos").Messages, f.Status("videos.results").Messages, f.Status("videos.dead").Messages}
	if want := [...]uint64{jobs, results, dead}; got != want {
		f.t.Errorf("%s: got %v jobs, results and dead letters, want %v", when, got, want)
	}
}

func TestJobQueueFreesBodiesAndResults(t *testing.T) {
	eachDeployment(t, func(f *queues) {
		f.create("videos", `{"subscription":{"max_deliveries":1,"result_lookup":43200}}`)
		f.runJobs()
		f.Send("videos", produce.Message{})
		f.pass(30 * time.Minute)
		f.wantStored("at first", 3, 1, 1)
		f.pass(11 * time.Hour)
		f.wantStored("within the lookup time", 1, 1, 1)

		f.Must(f.update(`{"result_lookup":86400}`))
		f.pass(12 * time.Hour)
		f.wantStored("within a raised lookup time", 1, 1, 1)
		f.pass(12 * time.Hour)
		f.wantStored("after the lookup time", 1, 0, 1)

		// The topics have been empty, so only a visit can schedule their next pass.
		f.Ack("videos", workers, testsys.Receipts(f.Claim("videos", workers, 1))...)
		f.runJobs()
		f.pass(3 * day)
		f.wantStored("in the end", 0, 0, 2)
		f.Audit()
	})
}

func TestJobQueueKeepsWhatOthersNeed(t *testing.T) {
	eachDeployment(t, func(f *queues) {
		ctx := f.t.Context()
		f.create("videos", `{"subscription":{"max_deliveries":1,"result_lookup":3600}}`)
		f.Subscribe("videos", "audit", topics.SubscriptionConfig{})
		f.Subscribe("videos.results", "mail", topics.SubscriptionConfig{})
		f.Subscribe("videos.dead", "alert", topics.SubscriptionConfig{})
		f.Must(f.Readers.Join(ctx, readers.JoinRequest{Topic: "videos.results", Group: "index", Member: "m", Lease: time.Minute}))
		f.runJobs()
		f.Ack("videos.dead", "alert", testsys.Receipts(f.Claim("videos.dead", "alert", 1))...)
		f.pass(day)
		f.wantStored("while subscriptions wait", 2, 1, 1)
		f.Ack("videos", "audit", testsys.Receipts(f.Claim("videos", "audit", 2))...)
		f.Must(f.Topics.DeleteSubscription(ctx, "videos.results", "mail"))
		f.pass(day)
		f.wantStored("while a reader group waits", 0, 1, 1)
		f.Must(f.Readers.Delete(ctx, "videos.results", "index"))
		f.pass(day)
		f.wantStored("in the end", 0, 0, 1)
	})
}

func TestBackfillKeepsEverything(t *testing.T) {
	eachDeployment(t, func(f *queues) {
		f.create("videos", `{"subscription":{"max_deliveries":1,"result_lookup":3600},"backfill":{"jobs":2,"checksum":"c"}}`)
		f.Must(f.update(`{"result_lookup":60}`))
		f.runJobs()
		f.pass(day)
		f.wantStored("after a day", 2, 1, 1)
	})
}

func TestOperatorsRetentionOfResultsStays(t *testing.T) {
	f := newQueues(t, system.Deps{})
	f.create("videos", `{}`)
	f.Must(f.Topics.Update(t.Context(), "videos.results", decode[wire.TopicPatch](f, `{"retention":{"consumed":0}}`)))
	f.Must(f.update(`{"result_lookup":60}`))
	if got := f.Topic("videos.results").Topic.Config.Retention; got != (topics.Retention{}) {
		t.Errorf("got the retention %+v, want none", got)
	}
}
