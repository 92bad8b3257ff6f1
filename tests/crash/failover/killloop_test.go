//go:build postgres

package failover

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/forwardload"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/sqsload"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// minCalls is how many produce requests, and how many settle requests, a meaningful history has at least.
const minCalls = 20

// killLoop injects faults into a cluster under load.
type killLoop struct {
	*cluster
	seed             uint64
	rng              *rand.Rand
	queues           []*sqsload.Load
	clients          *linearizability.Clients
	primary, standby *servers.PostgresServer
	// crashes are the intervals in which a primary was being stopped.
	crashes []history.Span
}

// testKillLoop runs three processes on a primary with a synchronous standby, under the clients of tests/crash/linearizability,
// tests/support/sqsload and tests/support/forwardload.
// Each of SPILLWAY_FAILOVERS rounds (default 2) kills a process twice, freezes one, crashes the
// primary with and without unreplicated commits, and injects the ownerFaults, in random order.
// The history must then satisfy the models of tests/support/history: no acknowledged message is lost or
// stored twice, and offsets are dense. The test prints its seed, and SPILLWAY_SEED sets it. Timing is not reproducible.
func testKillLoop(t *testing.T, binary string) {
	rounds := process.Number(t, "SPILLWAY_FAILOVERS", 2)
	k := startKillLoop(t, binary, newPeerNetwork())
	k.clients.StartSingleMessages(t.Context(), singleSenders)
	for _, method := range []ownership.Method{ownership.MethodAppend, ownership.MethodClaim, ownership.MethodAck} {
		k.awaitCalls(callKind{method, noFault}, 1)
	}
	var forwards []*forwardload.Load
	for _, name := range []string{"forward", "sns"} {
		forwards = append(forwards, forwardload.Start(t.Context(), t, forwardload.Options{
			Endpoint: balancerURL, Transport: k.cluster, Name: name, SNS: name == "sns", Interval: 5 * pace,
		}))
	}
	for range rounds {
		faults := []func(){k.killProcess, k.killProcess, k.freezeProcess, k.failOver, k.failOverWithUnreplicatedCommits}
		faults = append(faults, k.ownerFaults()...)
		for _, i := range k.rng.Perm(len(faults)) {
			k.inject(faults[i])
		}
	}
	for _, f := range forwards {
		if err := f.Verify(); err != nil {
			t.Error(err)
		}
	}
	t.Logf("calls that owners have served: %v", k.network.servedCalls())
	k.finish(fmt.Sprintf("repeat: SPILLWAY_SEED=%d SPILLWAY_FAILOVERS=%d go test -tags postgres ./tests/crash/failover", k.seed, rounds))
}

// startKillLoop starts the databases, the processes and the load.
func startKillLoop(t *testing.T, binary string, network *peerNetwork) *killLoop {
	t.Helper()
	ctx := t.Context()
	k := &killLoop{seed: seed.Fresh(t), primary: servers.Postgres(t)}
	k.rng = rand.New(rand.NewPCG(k.seed, 0))
	k.standby = k.primary.Standby(t, true)
	k.cluster = startCluster(t, binary, servers.FailoverURL(k.primary, k.standby), 3, network)
	k.clients = k.newClients(k.seed)
	k.clients.Start(ctx, 2)
	k.clients.StartBursts(ctx, 8)
	k.clients.StartLargeBatches(ctx)
	for _, name := range []string{"sqs", "sqs.fifo"} {
		k.queues = append(k.queues, sqsload.Start(ctx, t, sqsload.Options{
			Seed: k.seed, Endpoint: balancerURL, Transport: k.cluster, Queue: name, Interval: 10 * pace, Retry: 2 * pace, Visibility: time.Second,
		}))
	}
	return k
}

// awaitLoad waits until the clients have made minCalls more requests of each kind.
func (k *killLoop) awaitLoad() {
	producesBefore, settlesBefore := k.clients.Calls()
	wait.For(k.t, "the clients to produce and settle messages", func() bool {
		produces, settles := k.clients.Calls()
		return produces >= producesBefore+minCalls && settles >= settlesBefore+minCalls
	})
}

// inject lets the load run for a random time, injects a fault, and waits until the cluster has recovered.
func (k *killLoop) inject(fault func()) {
	time.Sleep(time.Duration(100+k.rng.IntN(500)) * time.Millisecond)
	fault()
	k.awaitService(k.clients)
}

// finish stops the load, and checks its history and the stored data. A failure prints repeat.
func (k *killLoop) finish(repeat string) {
	k.clients.Stop()
	for _, q := range k.queues {
		k.t.Logf("%s: %v", q.Queue, q.Finish(targets.Timeout(30*time.Second)))
	}
	outages := k.crashes
	if k.network != nil {
		outages = append(outages, k.network.claimOutages(k.clients.Now())...)
	}
	h := k.clients.Verify(k.t.Context(), k.t, history.Options{
		Tolerance: clockTolerance, Outages: outages,
		Dir: filepath.Join("..", "..", "..", "out", "histories"), Label: fmt.Sprintf("failover-%d", k.seed),
	}, repeat)
	if len(h.Produces) < minCalls || len(h.Settles) < minCalls {
		k.t.Errorf("%d produces and %d settles are too few for a meaningful test", len(h.Produces), len(h.Settles))
	}
	k.fsck()
}

func (k *killLoop) randomProcess() *process.Server { return k.processes[k.rng.IntN(len(k.processes))] }

// killProcess kills a process and restarts it. The load balancer does not notice, so clients see the failures.
func (k *killLoop) killProcess() {
	s := k.randomProcess()
	s.Kill()
	s.Start()
}

// holdsLocks is true if a transaction has locked or written a row, and has been waiting for its client for a while.
const holdsLocks = `EXISTS (SELECT FROM pg_stat_activity
	WHERE state = 'idle in transaction' AND backend_xid IS NOT NULL AND state_change < now() - interval '40 ms')`

// freezeProcess stops a process while it holds locks, and resumes it only after all others have acknowledged a new batch and
// it has lost its locks.
func (k *killLoop) freezeProcess() {
	s := k.randomProcess()
	wait.For(k.t, "a process to freeze inside a transaction", func() bool {
		k.signal(s, syscall.SIGSTOP)
		time.Sleep(50 * time.Millisecond)
		if k.primary.Holds(holdsLocks) {
			return true
		}
		k.signal(s, syscall.SIGCONT)
		return false
	})
	k.excluded.Store(s)
	frozen := time.Now()
	k.awaitService(k.clients)
	k.t.Logf("freeze: the other processes had acknowledged a batch after %v", time.Since(frozen).Round(time.Millisecond))
	// The locks may be on records that a producer does not need.
	wait.For(k.t, "the frozen process to lose its locks", func() bool { return !k.primary.Holds(holdsLocks) })
	k.excluded.Store(nil)
	k.signal(s, syscall.SIGCONT)
}

func (k *killLoop) signal(s *process.Server, sig syscall.Signal) {
	if err := s.Signal(sig); err != nil {
		k.t.Fatal(err)
	}
}

// failOver crashes the primary and promotes the standby.
func (k *killLoop) failOver() {
	began := k.clients.Now()
	k.primary.Crash()
	k.crashes = append(k.crashes, history.Span{Call: began, Return: k.clients.Now()})
	time.Sleep(time.Duration(k.rng.IntN(500)) * time.Millisecond)
	k.promoteStandby()
}

// failOverWithUnreplicatedCommits cuts off the standby, and makes the commits that wait for it visible in each of the ways
// that PostgreSQL offers. The failover then loses them, so no client may have been told that they succeeded.
func (k *killLoop) failOverWithUnreplicatedCommits() {
	k.readsBlocked.Store(true) // a request that only reads may see such a commit
	began := k.clients.Now()
	k.standby.Stop()
	restart := func() bool {
		k.primary.Crash()
		k.primary.Start()
		return true
	}
	for _, expose := range []func() bool{k.primary.TerminateWaitingCommits, k.primary.CancelWaitingCommits, restart} {
		wait.For(k.t, "a commit to wait for the standby", func() bool { return k.primary.Holds(waitsForStandby) && expose() })
		time.Sleep(300 * time.Millisecond) // servers and clients attempt to resolve the unknown outcomes
	}
	k.primary.Crash()
	k.crashes = append(k.crashes, history.Span{Call: began, Return: k.clients.Now()})
	k.readsBlocked.Store(false)
	k.standby.Start()
	k.promoteStandby()
}

const waitsForStandby = `EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')`

// promoteStandby replaces the crashed primary, which then becomes the synchronous standby.
func (k *killLoop) promoteStandby() {
	k.standby.Promote()
	k.primary, k.standby = k.standby, k.primary
	promoted := time.Now()
	k.awaitService(k.clients)
	k.t.Logf("failover: all processes had acknowledged a batch %v after the promotion", time.Since(promoted).Round(time.Millisecond))
	k.standby.Follow(k.primary, true)
}
