//go:build postgres

package failover

import (
	"math/rand/v2"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/resultload"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

const killsPerRound = 4

// testResults runs a backfill of SPILLWAY_JOBS jobs on three processes. Each of SPILLWAY_FAILOVERS rounds (default 2) kills four
// processes and crashes the primary. All processes are killed after the last worker has died.
func testResults(t *testing.T, binary string) {
	rounds, k := process.Number(t, "SPILLWAY_FAILOVERS", 2), startLoadCluster(t, binary)
	l := resultload.Start(t, resultload.Options{
		Seed: k.seed, Endpoint: balancerURL, Transport: k.cluster, Jobs: resultload.JobsOr(t, 5000*max(1, rounds)), LastWorkerDies: true,
	})
	k.failDuringDeliveries(rounds, l.AwaitDelivered)
	l.AwaitWorkers()
	for _, s := range k.processes {
		s.Kill()
		s.Start()
	}
	l.AwaitAnnouncement()
	k.awaitService(k.clients)
	report, err := l.Verify()
	t.Logf("%d jobs, %d kills and %d failovers: %+v", l.Jobs, rounds*killsPerRound+len(k.processes), rounds, report)
	if err != nil {
		t.Error(err)
	}
	k.fsck()
}

// testJobQueue runs SPILLWAY_JOBS jobs of a job queue, with progress and cancels, through SPILLWAY_FAILOVERS such rounds (default 1).
func testJobQueue(t *testing.T, binary string) {
	rounds, k := process.Number(t, "SPILLWAY_FAILOVERS", 1), startLoadCluster(t, binary)
	l := resultload.StartQueue(t, resultload.Options{
		Seed: k.seed, Endpoint: balancerURL, Transport: k.cluster, Jobs: resultload.JobsOr(t, 1000*max(1, rounds)),
	})
	k.failDuringDeliveries(rounds, l.AwaitDelivered)
	l.AwaitWorkers()
	l.AwaitAnnouncement()
	k.awaitService(k.clients)
	report, err := l.Verify()
	t.Logf("%d jobs, %d kills and %d failovers: %+v", l.Jobs, rounds*killsPerRound, rounds, report)
	if err != nil {
		t.Error(err)
	}
	k.fsck()
}

// startLoadCluster starts a primary with a synchronous standby, and three processes.
func startLoadCluster(t *testing.T, binary string) *killLoop {
	k := &killLoop{seed: seed.Fresh(t), primary: servers.Postgres(t)}
	k.rng = rand.New(rand.NewPCG(k.seed, 0))
	k.standby = k.primary.Standby(t, true)
	k.cluster = startCluster(t, binary, servers.FailoverURL(k.primary, k.standby), 3, nil)
	k.clients = k.newClients(k.seed) // they only probe the processes after a failover
	return k
}

// failDuringDeliveries spreads the kills and the failovers evenly over a load's deliveries.
func (k *killLoop) failDuringDeliveries(rounds int, awaitDelivered func(fraction float64)) {
	faults := rounds * (killsPerRound + 1)
	for i := range faults {
		awaitDelivered(float64(i+1) / float64(faults+1))
		if i%(killsPerRound+1) == killsPerRound/2 {
			k.failOver()
		} else {
			k.killProcess()
		}
	}
}
