//go:build unix

package kill

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// maxBackupLoss is how long before a kill a lost request may have been acknowledged, if the bucket is healthy. It is an
// exact target. Every run checks that nothing is lost which the server has reported as backed up.
const maxBackupLoss = 2 * time.Second

// TestKillAndRestoreFromBucket stops a server under load SPILLWAY_KILLS times (default 5, rounded up to a multiple of 5), deletes
// its folder, restores the folder from the bucket, and continues there. SPILLWAY_SEED sets the faults and the durations.
func TestKillAndRestoreFromBucket(t *testing.T) {
	targets.ParallelUnlessExact(t)
	binary, rng := process.Build(t), rand.New(rand.NewPCG(seed.Fresh(t), 0))
	// A new backup for each series keeps the time of the checks constant.
	for kills := 0; kills < process.Number(t, "SPILLWAY_KILLS", len(backupRounds)); kills += len(backupRounds) {
		t.Run(fmt.Sprint("from kill ", kills+1), func(t *testing.T) {
			handler, _ := fakes3.New(t)
			runBackupRounds(t, binary, fakes3.Serve(t, handler), rng, backupRounds)
		})
	}
}

// backupRound is what happens before a folder is lost. run lets the load run for a while, and ends the server.
type backupRound struct {
	name string
	run  func(*backupLoop)
	// maxLoss is negative if the backup may be behind by any time.
	maxLoss time.Duration
}

// backupRounds are the ways in which a server ends.
var backupRounds = []backupRound{
	{"graceful stop after faults", func(l *backupLoop) {
		l.bucket.setFaultRate(0.3)
		l.runFor(500 * time.Millisecond)
		l.bucket.setFaultRate(0)
		l.stop()
	}, 0},
	{"kill with a healthy bucket", func(l *backupLoop) {
		l.awaitRestorePoint()
		l.runWithHealthyBucket(maxBackupLoss)
		l.kill()
	}, maxBackupLoss},
	{"kill with a failing bucket", func(l *backupLoop) {
		l.awaitRestorePoint()
		l.bucket.setFaultRate(0.7)
		l.runFor(1500 * time.Millisecond)
		l.kill()
	}, -1},
	{"kill just after the start", func(l *backupLoop) {
		time.Sleep(time.Duration(l.rng.IntN(300)) * time.Millisecond)
		l.kill()
	}, -1},
	{"kill after an outage", func(l *backupLoop) {
		l.awaitRestorePoint()
		l.bucket.setFaultRate(1)
		wait.For(l.t, "the server to retry a request", func() bool { return l.bucket.faults.Load() > 3 })
		l.bucket.setFaultRate(0)
		l.awaitRestorePoint()
		l.runWithHealthyBucket(time.Second)
		l.kill()
	}, maxBackupLoss},
}

// backupLoop is one server with its backup.
type backupLoop struct {
	t            *testing.T
	rng          *rand.Rand
	binary, data string
	server       *process.Server
	// store is what is behind bucket.
	store    servers.Bucket
	bucket   *faultyBucket
	ledger   *backupLedger
	stopLoad func()
	// restoreFlags are for the restore that ends the current round.
	restoreFlags []string
	// backedUp is the result of readBackedUp before the last kill of the current round, or zero.
	backedUp time.Time
}

func runBackupRounds(t *testing.T, binary string, store servers.Bucket, rng *rand.Rand, rounds []backupRound) {
	l := &backupLoop{t: t, rng: rng, binary: binary, data: t.TempDir(), store: store, bucket: newFaultyBucket(t, store, rng.Uint64())}
	l.server = l.newServer(l.data, l.bucket.Endpoint)
	l.server.Start()
	l.ledger = newBackupLedger(t, l.clientOf(l.server))
	var worst roundResult
	for _, round := range rounds {
		t.Log(round.name)
		l.stopLoad, l.restoreFlags = l.ledger.startLoad(), nil
		l.backedUp = time.Time{}
		round.run(l)
		l.bucket.setFaultRate(0)
		l.must(os.RemoveAll(l.data))
		l.bucket.awaitIdle(t)

		l.bucket.failFirstAttempts.Store(true)
		l.command(0, append([]string{"restore", l.url(), "--data", l.data, "--bucket-endpoint", l.bucket.Endpoint}, l.restoreFlags...)...)
		l.bucket.failFirstAttempts.Store(false)
		l.command(0, "fsck", "--data", l.data, "--bodies")

		// The check runs without shipping, so the next round begins with a snapshot, unless the check has its own copy.
		checkedData := l.data
		if rng.IntN(2) == 0 {
			checkedData, _ = l.restoreCopy(0, l.restoreFlags...)
		}
		checked := process.NewWith(t, process.Options{Binary: binary, Data: checkedData})
		checked.Start()
		if result := l.ledger.verify(checked, round.maxLoss, l.backedUp); round.maxLoss > 0 && result.loss >= worst.loss {
			worst = result
		}
		l.must(checked.Stop(wait.Limit))
		l.server.Start()
	}
	if worst != (roundResult{}) {
		t.Logf("worst loss with a healthy bucket: %v", worst)
	}
	if acked := l.ledger.countAcked(); len(l.ledger.kept) < 2*minProduces || acked < 2*minAcks {
		t.Errorf("%d messages and %d acks are too few for a meaningful test", len(l.ledger.kept), acked)
	}
}

func (l *backupLoop) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// runFor adds up to a second, so that the server ends at any moment between two uploads. On a slow machine, it also waits
// for a minimum of load.
func (l *backupLoop) runFor(d time.Duration) {
	time.Sleep(d + time.Duration(l.rng.IntN(1000))*time.Millisecond)
	l.ledger.awaitLoad()
}

// runWithHealthyBucket runs the load until the backup must have some of it: for d if maxBackupLoss applies, and otherwise until the
// server reports so.
func (l *backupLoop) runWithHealthyBucket(d time.Duration) {
	if targets.Exact() {
		l.runFor(d)
		return
	}
	l.ledger.awaitLoad()
	loaded := time.Now()
	wait.For(l.t, "the server to report the load as backed up", func() bool { return l.readBackedUp().After(loaded) })
	l.runFor(0)
}

// readBackedUp returns the time before which, according to either of the server's metrics, all changes can be restored.
func (l *backupLoop) readBackedUp() time.Time {
	began := time.Now()
	response, err := (&http.Client{Transport: l.server.Pool}).Get(l.server.URL() + "/metrics")
	l.must(err)
	metrics, err := io.ReadAll(response.Body)
	l.must(errors.Join(err, response.Body.Close()))
	millis := func(name string) int64 {
		seconds, err := strconv.ParseFloat(l.find(string(metrics), `(?m)^`+name+` (\S+)$`), 64)
		l.must(err)
		return int64(seconds * 1000)
	}
	byLag := began.UnixMilli() - millis("spillway_backup_lag_seconds")
	return time.UnixMilli(max(byLag, millis("spillway_backup_last_shipped_timestamp_seconds"))).Add(-clockTolerance)
}

func (l *backupLoop) awaitRestorePoint() {
	before := l.bucket.restorePoints.Load()
	wait.For(l.t, "a restore point", func() bool { return l.bucket.restorePoints.Load() > before })
}

func (l *backupLoop) kill() {
	l.backedUp = l.readBackedUp()
	l.ledger.expectFailures()
	l.server.Kill()
	l.stopLoad()
}

func (l *backupLoop) stop() {
	l.ledger.expectFailures()
	l.must(l.server.Stop(wait.Limit))
	l.stopLoad()
}

// resume starts the server on the same folder, and the load.
func (l *backupLoop) resume() {
	l.server.Start()
	l.stopLoad = l.ledger.startLoad()
}

func (l *backupLoop) url() string { return "s3://" + l.store.Name + "/kill/loop" }

func (l *backupLoop) env() []string {
	return append(l.bucket.Env(), "AWS_REGION="+l.store.Region, "AWS_ENDPOINT_URL="+l.bucket.Endpoint)
}

func (l *backupLoop) newServer(data, endpoint string) *process.Server {
	return process.NewWith(l.t, process.Options{Binary: l.binary, Data: data, Env: l.env(), Args: func(addr, data string) []string {
		return append(serveArgs(addr, data), "--backup-to", l.url(), "--bucket-endpoint", endpoint)
	}})
}

func (l *backupLoop) clientOf(s *process.Server) *client.Client {
	c, err := client.New(s.URL(), client.Options{HTTPClient: &http.Client{Transport: s.Pool}, Retry: client.RetryPolicy{Attempts: 1}})
	l.must(err)
	return c
}

func (l *backupLoop) tryCommand(args ...string) (output string, exitCode int) {
	cmd := exec.CommandContext(wait.Context(l.t), l.binary, args...) // #nosec G204 -- the test's own
	cmd.Env = append(os.Environ(), l.env()...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		l.t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func (l *backupLoop) command(wantExitCode int, args ...string) string {
	l.t.Helper()
	output, exitCode := l.tryCommand(args...)
	if exitCode != wantExitCode {
		l.t.Fatalf("spillway %v: got the exit code %d, want %d\n%s", args, exitCode, wantExitCode, output)
	}
	return output
}

// restoreCopy restores into a new folder, without the faults of the bucket.
func (l *backupLoop) restoreCopy(wantExitCode int, flags ...string) (data, output string) {
	l.t.Helper()
	data = l.t.TempDir()
	return data, l.command(wantExitCode, append([]string{"restore", l.url(), "--data", data, "--bucket-endpoint", l.store.Endpoint}, flags...)...)
}
