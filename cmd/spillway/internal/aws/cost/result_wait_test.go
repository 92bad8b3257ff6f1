package cost_test

import (
	"context"
	"errors"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// simulateWaits returns the requests and the dollars with which one Go client waits for jobs that are cancelled after the given time.
func simulateWaits(t *testing.T, jobs int, length time.Duration) (requests int, dollars float64) {
	faketime.Test(t, func(t *testing.T) {
		a, ctx := lambdasim.New(t, lambdasim.Config{Seed: 1}), t.Context()
		admin, err := a.Admin().Native().JobQueue(ctx, "videos", client.JobQueueConfig{})
		if err != nil {
			t.Fatal(err)
		}
		caller, err := a.Remote().Native().ExistingJobQueue(ctx, "videos")
		if err != nil {
			t.Fatal(err)
		}
		ids := make([]string, jobs)
		for i := range ids {
			job, err := admin.Submit(ctx, client.Message{Body: []byte("job")})
			if err != nil {
				t.Fatal(err)
			}
			ids[i] = job.ID
		}
		a.ResetUsage()
		waitCtx, cancel := context.WithTimeout(ctx, length+time.Minute)
		defer cancel()
		var waits sync.WaitGroup
		for _, id := range ids {
			waits.Go(func() {
				if _, err := caller.Job(id).Result(waitCtx); !errors.Is(err, client.ErrJobCancelled) {
					t.Errorf("the wait ended with %v", err)
				}
			})
		}
		time.Sleep(length)
		for _, id := range ids {
			if _, err := admin.Job(id).Cancel(ctx); err != nil {
				t.Fatal(err)
			}
		}
		waits.Wait()
		usage := a.Usage()
		requests = usage.Functions[lambdasim.Consume].Invocations
		for item, amount := range usage.Bill {
			if strings.HasPrefix(item, lambdasim.Consume+" ") || item == "gateway" || item == "logs" {
				dollars += amount
			}
		}
	})
	return requests, dollars
}

func TestPriceOfAWaitMatchesEstimate(t *testing.T) {
	const tolerance = 1.0 / 3
	for _, length := range []time.Duration{time.Minute, 3 * time.Hour} {
		w := withPreset(lean(1, 1000), preset.Standard)
		w.JobQueue, w.HandlerTime, w.Rate, w.Producers, w.ResultWait = true, time.Minute, 1, 0, length
		parts := bill(t, w).Parts
		estimated := parts[len(parts)-1].Total / 1e6
		requests, simulated := simulateWaits(t, 1, length)
		t.Logf("a wait of %v: %d requests, simulated $%.6f, estimated $%.6f", length, requests, simulated, estimated)
		if !(math.Abs(estimated-simulated) <= tolerance*simulated) || requests > 50+int(length/(30*time.Second)) {
			t.Errorf("want a wait that backs off, and an estimate within %.0f%%", 100*tolerance)
		}
	}
}

func TestWaitsOfOneProcessShareTheirRequests(t *testing.T) {
	alone, _ := simulateWaits(t, 1, time.Hour)
	if together, _ := simulateWaits(t, 100, time.Hour); together > 2*alone {
		t.Errorf("100 waits made %d requests, and one made %d", together, alone)
	}
}
