//go:build postgres

package failover

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// These fragments identify the statements with which a server reads and finishes a batch. It appends between them.
const (
	stepRead   = "> (SELECT last_value" // the first statement of that transaction
	stepFinish = "outbox_finish"
)

// finishGate makes stepFinish need the table that blockDrainer locks, as the other steps do.
const finishGate = `CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM spillway.outbox_rejected; RETURN NULL; END';
	CREATE TRIGGER gate BEFORE DELETE ON spillway.outbox EXECUTE FUNCTION gate()`

const (
	// outboxLeaseTTL is the duration of the drainer's lease.
	outboxLeaseTTL = 5 * time.Second
	// maxOutboxSegments ends the splits of a topic in a long run.
	maxOutboxSegments = 12
)

// outboxLoop injects faults into the servers that drain an outbox, and into the application's database.
type outboxLoop struct {
	*cluster
	rng      *rand.Rand
	database *servers.PostgresServer
	app      *application
	// long is a transaction that has enqueued an event, and stays open during the faults.
	long pgx.Tx
}

// TestOutboxKillLoop checks that every committed row of an outbox reaches the log exactly once and in order for its key, and that
// no other row does. Each of SPILLWAY_FAILOVERS rounds (default 1) injects every fault once, in random order. The test prints its
// seed, and SPILLWAY_SEED sets it. Timing is not reproducible.
func TestOutboxKillLoop(t *testing.T) {
	binary := process.Build(t)
	t.Run("PostgreSQL", func(t *testing.T) {
		t.Parallel()
		runOutboxLoop(t, binary, 2, "--postgres", servers.Postgres(t).URL())
	})
	t.Run("Embedded", func(t *testing.T) {
		t.Parallel()
		runOutboxLoop(t, binary, 1, "--data", t.TempDir())
	})
}

func runOutboxLoop(t *testing.T, binary string, processes int, storage ...string) {
	k := startOutboxLoop(t, binary, processes, storage)
	faults := []func(){k.killDuringAppend, k.killAfterAppend, k.freezeBeforeAppend, k.crashDatabase, k.crashDatabaseAfterAppend}
	for range process.Number(t, "SPILLWAY_FAILOVERS", 1) {
		k.beginLongTransaction()
		for _, i := range k.rng.Perm(len(faults)) {
			k.split()
			time.Sleep(time.Duration(k.rng.IntN(500)) * time.Millisecond)
			faults[i]()
			k.awaitDeliveries()
		}
		// The drain must find the long transaction's row even after it has had time to advance the start of its scans.
		time.Sleep(3 * time.Second)
		must(t, k.long.Commit(t.Context()))
		must(t, k.long.Conn().Close(t.Context()))
	}
	k.app.stopWriting.Store(true)
	k.app.writers.Wait()
	wait.For(t, "the outbox to be empty", func() bool { return k.database.Holds("NOT EXISTS (SELECT FROM spillway.outbox)") })
	if k.database.Holds("EXISTS (SELECT FROM spillway.outbox_rejected)") {
		t.Error("the drain has rejected rows")
	}
	k.app.verify()
	for _, s := range k.processes {
		must(t, s.Stop(wait.Limit))
	}
	runCommand(t, binary, append([]string{"fsck", "--bodies"}, storage...)...)
}

func startOutboxLoop(t *testing.T, binary string, processes int, storage []string) *outboxLoop {
	t.Helper()
	runSeed, database := seed.Fresh(t), servers.Postgres(t)
	k := &outboxLoop{cluster: &cluster{t: t, url: database.URL()}, rng: rand.New(rand.NewPCG(runSeed, 0)), database: database}
	runCommand(t, binary, "outbox", "install", k.url)
	database.Exec(finishGate)
	for range processes {
		s := process.NewWith(t, process.Options{Binary: binary, Args: func(addr, _ string) []string {
			return append([]string{"serve", "--listen", addr, "--outbox", k.url + "&application_name=" + addr}, storage...)
		}})
		s.Start()
		k.processes = append(k.processes, s)
	}
	t.Cleanup(k.checkLogs)
	api, err := client.New(balancerURL, client.Options{
		HTTPClient: &http.Client{Transport: k.cluster}, Retry: client.RetryPolicy{AttemptTimeout: outboxLeaseTTL},
	})
	must(t, err)
	t.Cleanup(api.Close)
	k.app = startApplication(t, runSeed, k.url, api)
	k.awaitDeliveries()
	return k
}

func runCommand(t *testing.T, binary string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), binary, args...).CombinedOutput(); err != nil {
		t.Fatalf("spillway %s: %v\n%s", args[0], err, out)
	}
}

// awaitDeliveries waits until new events have passed from the writers to the consumers.
func (k *outboxLoop) awaitDeliveries() {
	k.t.Helper()
	k.app.awaitHandled(k.app.lastID.Load())
}

func (k *outboxLoop) connect() *pgx.Conn {
	conn, err := pgx.Connect(k.t.Context(), k.url)
	must(k.t, err)
	k.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

func (k *outboxLoop) beginLongTransaction() {
	var err error
	k.long, err = k.connect().Begin(k.t.Context())
	must(k.t, err)
	must(k.t, recordEvent(k.t.Context(), k.long, event{ID: k.app.lastID.Add(1), Topic: outboxTopics[0], Key: "long"}))
}

// split splits a random segment of a random topic.
func (k *outboxLoop) split() {
	topic, choice := outboxTopics[k.rng.IntN(len(outboxTopics))], k.rng.Int()
	wait.NoError(k.t, "a segment to be split", func() error {
		var open []queue.SegmentID
		for segment, err := range k.app.api.OpenSegments(k.t.Context(), topic) {
			if err != nil {
				return err
			}
			open = append(open, segment.ID)
		}
		if len(open) >= maxOutboxSegments {
			return nil
		}
		_, err := k.app.api.Split(k.t.Context(), topic, open[choice%len(open)], client.SplitOptions{Into: 2})
		return err
	})
}

// blockDrainer returns the draining server once it is blocked in the given step. It locks a table that all steps need and the
// writers do not, and lets one statement pass at a time.
func (k *outboxLoop) blockDrainer(step string) (drainer *process.Server, release func()) {
	ctx, conn := k.t.Context(), k.connect()
	wait.For(k.t, "the drainer to reach "+step, func() bool {
		_, err := conn.Exec(ctx, "ROLLBACK; BEGIN; LOCK spillway.outbox_rejected")
		must(k.t, err)
		var addr, statement string
		wait.NoError(k.t, "the drainer to wait for the lock", func() error {
			const blocked = `SELECT application_name, query FROM pg_stat_activity WHERE $1 = ANY (pg_blocking_pids(pid))
				AND wait_event = 'relation' AND backend_type = 'client backend'`
			return k.app.pool.QueryRow(ctx, blocked, conn.PgConn().PID()).Scan(&addr, &statement)
		})
		drainer = k.processes[slices.IndexFunc(k.processes, func(s *process.Server) bool { return s.Addr == addr })]
		return strings.Contains(statement, step)
	})
	return drainer, func() { _ = conn.Close(ctx) } // fails if the database has crashed
}

// killDuringAppend kills the drainer shortly after it has read a batch, when it may have appended some of the rows.
func (k *outboxLoop) killDuringAppend() {
	drainer, release := k.blockDrainer(stepRead)
	release()
	time.Sleep(time.Duration(k.rng.IntN(8000)) * time.Microsecond)
	drainer.Kill()
	drainer.Start()
}

// killAfterAppend kills the drainer when the rows of a batch are both in the log and in the outbox.
func (k *outboxLoop) killAfterAppend() {
	drainer, release := k.blockDrainer(stepFinish)
	drainer.Kill()
	// PostgreSQL would otherwise complete the statement that it has received.
	k.database.Exec(fmt.Sprintf("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '%s'", drainer.Addr))
	release()
	k.awaitTakeover(drainer)
	drainer.Start()
}

// freezeBeforeAppend stops the drainer for longer than its lease. It resumes with rows that another server, if any, has sent.
func (k *outboxLoop) freezeBeforeAppend() {
	drainer, release := k.blockDrainer(stepRead)
	must(k.t, drainer.Signal(syscall.SIGSTOP))
	release()
	expired := time.After(outboxLeaseTTL + time.Second)
	k.awaitTakeover(drainer)
	<-expired
	must(k.t, drainer.Signal(syscall.SIGCONT))
}

// awaitTakeover waits until another server drains the outbox, if there is one.
func (k *outboxLoop) awaitTakeover(from *process.Server) {
	if len(k.processes) > 1 {
		k.excluded.Store(from)
		k.awaitDeliveries()
		k.excluded.Store(nil)
	}
}

// crashDatabase crashes the application's database, which rolls the long transaction back.
func (k *outboxLoop) crashDatabase() {
	k.database.Crash()
	k.database.Start()
	k.beginLongTransaction()
}

func (k *outboxLoop) crashDatabaseAfterAppend() {
	_, release := k.blockDrainer(stepFinish)
	k.crashDatabase()
	release()
}
