package lookup_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// A process that has not made a claim tries the cursor's first record before it finds the claim in a leaf.
func TestResultsOfABlockedBacklogKeepTheirAttempts(t *testing.T) {
	runOnEachProfile(t, func(f *fixture) {
		config := f.workerConfig()
		config.MaxInFlightPerKey, f.jobs = 1, "limited"
		f.CreateTopic(f.jobs, topics.Config{})
		f.Subscribe(f.jobs, worker, config)
		const keys, claimed = 40, 20
		for range 10 {
			f.send(numbered(keys, keyed)...)
		}
		var jobs []result.Result
		for range 2 * keys / claimed { // the later claims find each key at its limit, and move the backlog to leaves
			jobs = append(jobs, f.claim(claimed)...)
			f.wait(time.Second)
		}
		f.ack(jobs...)
		jobs = f.claim(claimed)
		if len(jobs) != claimed {
			f.t.Fatalf("claimed %d jobs", len(jobs))
		}
		for _, job := range jobs {
			errs, err := f.faulty(fault.NewPlan(fault.Options{})).Results.Ack(f.t.Context(), f.jobs, worker, []result.Result{job})
			f.Must(err)
			f.Must(errs[0])
			if out := f.get(job.JobID().String()); out.State != wire.JobSucceeded || out.Attempts != 1 {
				f.t.Errorf("job %d has %s after %d attempts", job.Receipt.Lo, out.State, out.Attempts)
			}
		}
	})
}
