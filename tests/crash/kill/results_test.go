//go:build unix

package kill

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/resultload"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/targets"
)

// TestKillLoopWithResults kills the server SPILLWAY_KILLS times (default 4) during a backfill of SPILLWAY_JOBS jobs, and once more
// after the last worker has died.
func TestKillLoopWithResults(t *testing.T) {
	targets.ParallelUnlessExact(t)
	kills, runSeed := process.Number(t, "SPILLWAY_KILLS", 4), seed.Fresh(t)
	s := process.New(t)
	s.Start()
	l := resultload.Start(t, resultload.Options{
		Seed: runSeed, Endpoint: s.URL(), Transport: s.Pool, Jobs: resultload.JobsOr(t, 1000*max(1, kills)), LastWorkerDies: true,
	})
	killDuringDeliveries(s, kills, runSeed, l.AwaitDelivered)
	l.AwaitWorkers()
	time.Sleep(resultload.Visibility) // the first run of the new leader then finds the expired claim, which saves a minute
	s.Kill()
	s.Start()
	l.AwaitAnnouncement()
	s.Kill() // a new process must not repeat the announcement
	s.Start()
	report, err := l.Verify()
	t.Logf("%d jobs and %d kills: %+v", l.Jobs, kills+2, report)
	if err != nil {
		t.Error(err)
	}
}

// TestKillLoopWithJobQueue kills the server SPILLWAY_KILLS times (default 4) while SPILLWAY_JOBS jobs of a job queue run, report progress
// and are cancelled.
func TestKillLoopWithJobQueue(t *testing.T) {
	targets.ParallelUnlessExact(t)
	kills, runSeed := process.Number(t, "SPILLWAY_KILLS", 4), seed.Fresh(t)
	s := process.New(t)
	s.Start()
	l := resultload.StartQueue(t, resultload.Options{
		Seed: runSeed, Endpoint: s.URL(), Transport: s.Pool, Jobs: resultload.JobsOr(t, resultload.MinJobs*max(1, kills/2)),
	})
	killDuringDeliveries(s, kills, runSeed, l.AwaitDelivered)
	l.AwaitWorkers()
	l.AwaitAnnouncement()
	report, err := l.Verify()
	t.Logf("%d jobs and %d kills: %+v", l.Jobs, kills, report)
	if err != nil {
		t.Error(err)
	}
}

// killDuringDeliveries spreads the kills evenly over a load's deliveries.
func killDuringDeliveries(s *process.Server, kills int, seed uint64, awaitDelivered func(fraction float64)) {
	rng := rand.New(rand.NewPCG(seed, 0))
	for kill := range kills {
		awaitDelivered(float64(kill+1) / float64(kills+1))
		time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
		s.Kill()
		s.Start()
	}
}
