//go:build unix

package kill

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// maxBackupLoss is how long before a kill a lost request may have been acknowledged, if the bucket is healthy.
const maxBackupLoss = 2 * time.Second

// TestKillAndRestoreFromBucket stops a server under load SPILLWAY_KILLS times (default 5, rounded up to a multiple of 5), deletes
// its folder, restores the folder from the bucket, and continues there. SPILLWAY_SEED sets the faults and the durations.
func TestKillAndRestoreFromBucket(t *testing.T) {
	binary, rng := process.Build(t), rand.New(rand.NewPCG(seed.Fresh(t), 0))
	// A new backup for each series keeps the time of the checks constant.
	for kills := 0; kills < process.Number(t, "SPILLWAY_KILLS", len(backupRounds)); kills += len(backupRounds) {
		t.Run(fmt.Sprint("from kill ", kills+1), func(t *testing.T) {
			handler, _ := fakes3.New(t)
			runBackupRounds(t, binary, fakes3.Serve(t, handler), rng)
		})
	}
}

// backupRounds are the ways in which a server ends. run lets the load run for a while, and ends the server.
var backupRounds = []struct {
	name string
	run  func(*backupLoop)
	// maxLoss is negative if the backup may be behind by any time.
	maxLoss time.Duration
}{
	{"graceful stop after faults", func(l *backupLoop) {
		l.bucket.setFaultRate(0.3)
		l.runFor(500 * time.Millisecond)
		l.bucket.setFaultRate(0)
		l.ledger.expectFailures()
		l.must(l.server.Stop(wait.Limit))
	}, 0},
	{"kill with a healthy bucket", func(l *backupLoop) {
		l.awaitRestorePoint()
		l.runFor(maxBackupLoss)
		l.kill()
	}, maxBackupLoss},
	{"kill with a failing bucket", func(l *backupLoop) {
		l.awaitRestorePoint()
		l.bucket.setFaultRate(0.7)
		l.runFor(1500 * time.Millisecond)
		l.kill()
	}, -1},
	{"kill around the first snapshot", func(l *backupLoop) {
		time.Sleep(time.Duration(l.rng.IntN(300)) * time.Millisecond)
		l.kill()
	}, -1},
	{"kill after an outage", func(l *backupLoop) {
		l.awaitRestorePoint()
		l.bucket.setFaultRate(1)
		wait.For(l.t, "the server to retry a request", func() bool { return l.bucket.faults.Load() > 3 })
		l.bucket.setFaultRate(0)
		l.awaitRestorePoint()
		l.runFor(time.Second)
		l.kill()
	}, maxBackupLoss},
}

// backupLoop is one server with its backup.
type backupLoop struct {
	t      *testing.T
	rng    *rand.Rand
	server *process.Server
	bucket *faultyBucket
	ledger *backupLedger
}

func runBackupRounds(t *testing.T, binary string, store servers.Bucket, rng *rand.Rand) {
	l := &backupLoop{t: t, rng: rng, bucket: newFaultyBucket(t, store, rng.Uint64())}
	data, url := filepath.Join(t.TempDir(), "data"), "s3://"+store.Name+"/kill/loop"
	env := append(l.bucket.Env(), "AWS_REGION="+store.Region)
	l.server = process.NewWith(t, process.Options{Binary: binary, Data: data, Env: env, Args: func(addr, data string) []string {
		return append(serveArgs(addr, data), "--backup-to", url, "--bucket-endpoint", l.bucket.Endpoint)
	}})
	command := func(args ...string) {
		cmd := exec.CommandContext(wait.Context(t), binary, args...) // #nosec G204 -- the test's own
		cmd.Env = append(os.Environ(), env...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("spillway %s: %v\n%s", args[0], err, out)
		}
	}
	c, err := client.New(l.server.URL(), client.Options{HTTPClient: &http.Client{Transport: l.server.Pool}, Retry: client.RetryPolicy{Attempts: 1}})
	l.must(err)
	l.server.Start()
	l.ledger = newBackupLedger(t, c)
	var worst roundResult
	for _, round := range backupRounds {
		t.Log(round.name)
		stopLoad := l.ledger.startLoad()
		round.run(l)
		stopLoad()
		l.bucket.setFaultRate(0)
		l.must(os.RemoveAll(data))
		l.bucket.awaitIdle(t)

		l.bucket.failFirstAttempts.Store(true)
		command("restore", url, "--data", data, "--bucket-endpoint", l.bucket.Endpoint)
		l.bucket.failFirstAttempts.Store(false)
		command("fsck", "--data", data, "--bodies")

		// The check runs without shipping, so that the next round includes the start of a generation.
		checked := process.NewWith(t, process.Options{Binary: binary, Data: data})
		checked.Start()
		if result := l.ledger.verify(checked, round.maxLoss); round.maxLoss > 0 && result.loss >= worst.loss {
			worst = result
		}
		l.must(checked.Stop(wait.Limit))
		l.server.Start()
	}
	t.Logf("worst loss with a healthy bucket: %v", worst)
	if acked := l.ledger.countAcked(); len(l.ledger.kept) < 200 || acked < 100 {
		t.Errorf("%d messages and %d acks are too few for a meaningful test", len(l.ledger.kept), acked)
	}
}

func (l *backupLoop) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// runFor adds up to a second, so that the server ends at any moment between two uploads.
func (l *backupLoop) runFor(d time.Duration) {
	time.Sleep(d + time.Duration(l.rng.IntN(1000))*time.Millisecond)
}

func (l *backupLoop) awaitRestorePoint() {
	before := l.bucket.restorePoints.Load()
	wait.For(l.t, "a restore point", func() bool { return l.bucket.restorePoints.Load() > before })
}

func (l *backupLoop) kill() {
	l.ledger.expectFailures()
	l.server.Kill()
}
