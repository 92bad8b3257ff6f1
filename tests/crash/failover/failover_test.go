//go:build postgres

package failover

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func TestMain(m *testing.M) { servers.Main(m) }

// TestOneFailover_Smoke crashes a primary with unreplicated commits, under the load and with the checks of the kill loop.
func TestOneFailover_Smoke(t *testing.T) {
	targets.ParallelUnlessExact(t)
	k := startKillLoop(t, process.Build(t), newPeerNetwork())
	k.awaitLoad()
	k.inject(k.failOverWithUnreplicatedCommits)
	k.awaitLoad()
	k.finish(fmt.Sprintf("repeat: SPILLWAY_SEED=%d go test -tags postgres -run %s ./tests/crash/failover", k.seed, t.Name()))
}

// TestFailover runs the other tests of this package on one build of the program.
func TestFailover(t *testing.T) {
	binary := process.Build(t)
	t.Run("KillLoop", func(t *testing.T) { testKillLoop(t, binary) })
	t.Run("AsynchronousStandby", func(t *testing.T) { testAsynchronousStandby(t, binary) })
	t.Run("GroupStoredTwice", testGroupStoredTwice)
	t.Run("RateLimits", func(t *testing.T) { testRateLimits(t, binary) })
	t.Run("Outage", func(t *testing.T) { testOutage(t, binary) })
	t.Run("Results", func(t *testing.T) { testResults(t, binary) })
	t.Run("JobQueue", func(t *testing.T) { testJobQueue(t, binary) })
}

// testAsynchronousStandby shows that the check of the kill loop detects a loss. It promotes a standby that has missed
// acknowledged commits.
func testAsynchronousStandby(t *testing.T, binary string) {
	primary := servers.Postgres(t)
	standby := primary.Standby(t, false)
	c := startCluster(t, binary, servers.FailoverURL(primary, standby), 2, nil)
	clients := c.newClients(1)
	check := func() string {
		recorder := &linearizability.ErrorRecorder{TB: t}
		clients.CheckHistory(t.Context(), recorder, history.Options{Tolerance: clockTolerance, Dir: t.TempDir()}, "")
		return recorder.Report()
	}

	c.awaitService(clients)
	wait.For(t, "the standby to catch up", func() bool {
		return primary.Holds("(SELECT flush_lsn >= pg_current_wal_flush_lsn() FROM pg_stat_replication)")
	})
	standby.Stop()
	c.awaitService(clients) // only the primary has these batches
	if report := check(); report != "" {
		t.Fatalf("the check fails before anything is lost:\n%s", report)
	}

	primary.Crash()
	standby.Start()
	standby.Promote()
	// The caches of a running process could hide the loss, or fail the final read.
	for _, s := range c.processes {
		s.Kill()
		s.Start()
	}
	if report := check(); !strings.Contains(report, "the log model rejects") {
		t.Errorf("the model of the log did not detect the loss; the check reported:\n%s", report)
	}
}
