package backfill

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// TestCopiesThatAreKilledOnLambda_Slow runs on the model of Lambda and DynamoDB, where a request for several segments is a
// transaction that conflicts with the others, and where instances have stale caches.
func TestCopiesThatAreKilledOnLambda_Slow(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		account := lambdasim.New(t, lambdasim.Config{Seed: 1, Roles: 1})
		f := &fixture{T: t, client: account.Admin().Native()}
		messages := numberedJobs(100_000)
		for i := 0; i < len(messages); i += 2 {
			messages[i].Key = fmt.Appendf(nil, "key %d", i%1000)
		}
		run := func(ctx context.Context, jobs *Jobs) error {
			b, _, err := Create(ctx, account.Remote().Native(), "jobs", jobs, Options{Segments: MaxSegments - 2})
			if err != nil {
				return err
			}
			return b.NewSender(jobs, time.Minute).Run(ctx)
		}
		var copies sync.WaitGroup
		for _, lifetime := range []time.Duration{700 * time.Millisecond, 1100 * time.Millisecond} {
			jobs := f.jobs(messages...)
			copies.Go(func() {
				for kills := 0; ; kills++ {
					ctx, cancel := context.WithTimeout(t.Context(), lifetime+time.Duration(kills)*50*time.Millisecond)
					err := run(ctx, jobs)
					killed := ctx.Err() != nil
					cancel()
					if err == nil && kills == 0 {
						t.Error("a copy has finished before it was killed")
					}
					if err == nil {
						return
					}
					if !killed && !queue.Retryable(err) {
						t.Error(err)
						return
					}
				}
			})
		}
		for sent := uint64(0); sent == 0 && !t.Failed(); time.Sleep(100 * time.Millisecond) {
			if topic, err := f.client.GetTopic(t.Context(), "jobs"); err == nil {
				sent = topic.Messages.Stored
			}
		}
		f.splitIfOpen("jobs")
		copies.Wait()
		f.wantJobs("jobs", messages)
		if topic, err := f.client.GetTopic(t.Context(), "jobs"); err != nil || topic.Segments.Sealed == 0 {
			t.Errorf("got %+v, %v; want a topic that was split", topic, err)
		}
	})
}
