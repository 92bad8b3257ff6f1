//go:build postgres

package restore_test

import (
	"encoding/json"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/features"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestRestoreFromBucket begins the work of every feature at a server with a continuous backup, and finishes it on each kind
// of storage. The data of the first run is in a snapshot, and that of the second in the log.
func TestRestoreFromBucket(t *testing.T) {
	backups := servers.MinIO(t)
	p := program{process.Build(t), append(backups.Env(), features.WebhookEnv)}
	url := "s3://" + backups.Name + "/backup"
	store := []string{"--bucket-endpoint", backups.Endpoint, "--region", backups.Region}
	start := func(t *testing.T, flags ...[]string) *process.Server {
		args := func(addr, _ string) []string {
			return append([]string{"serve", "--listen", addr}, slices.Concat(flags...)...)
		}
		s := process.NewWith(t, process.Options{Binary: p.binary, Env: p.env, Args: args})
		s.Start()
		return s
	}
	shipping := append([]string{"--backup-to", url}, store...)

	for i, to := range [][]string{
		{"--data", t.TempDir()},
		{"--postgres", servers.Database(t)},
		// The bodies may share a bucket with the backup.
		slices.Concat([]string{"--postgres", servers.Database(t), "--bucket", backups.Name}, store),
	} {
		// Each server but the first replaces the backup, whose newest generation is then restored.
		s := start(t, []string{"--data", t.TempDir(), "--backup-take-over"}, shipping)
		finishFirst := features.Begin(t, s, "snapshot")
		must(t, s.Stop(wait.Limit))
		s.Start()
		finishSecond := features.Begin(t, s, "log")
		temp := t.TempDir()
		verify := func() { p.run(t, append([]string{"fsck", "--backup", url, "--temp-dir", temp}, store...)...) }
		acknowledged := underLoad(t, s, "load", verify)
		stopping := time.Now().Truncate(time.Millisecond)
		call(t, s, "PUT", "last", nil)
		must(t, s.Stop(wait.Limit))
		if left, err := os.ReadDir(temp); err != nil || len(left) > 0 {
			t.Errorf("the temporary folder has %v, error %v", left, err)
		}

		var restored struct {
			Time        time.Time
			LastShipped time.Time `json:"last_shipped"`
		}
		must(t, json.Unmarshal([]byte(p.run(t, slices.Concat([]string{"restore", url, "--output", "json"}, store, to)...)), &restored))
		if restored.Time.Before(stopping) || !restored.LastShipped.Equal(restored.Time) {
			t.Errorf("%s: got %+v, want the state after %v", to[0], restored, stopping)
		}
		fsck(t, p, to...)
		if i == 0 {
			to = append(to, shipping...) // a restored folder continues the backup
		}
		s = start(t, to)
		wantNumbered(t, s, "load", acknowledged)
		finishFirst(s)
		finishSecond(s)
		must(t, s.Stop(wait.Limit))
		verify()
	}
}
