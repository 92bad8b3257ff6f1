//go:build postgres

package kill

import (
	"math/rand/v2"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// TestRestoreFromRealBuckets runs the rounds of TestKillAndRestoreFromBucket on each S3-compatible server.
func TestRestoreFromRealBuckets(t *testing.T) {
	binary, rng := process.Build(t), rand.New(rand.NewPCG(seed.Fresh(t), 0))
	t.Run("MinIO", func(t *testing.T) { runBackupRounds(t, binary, servers.MinIO(t), rng, backupRounds) })
	t.Run("SeaweedFS", func(t *testing.T) { runBackupRounds(t, binary, servers.SeaweedFS(t), rng, backupRounds) })
	t.Run("Garage", func(t *testing.T) { runBackupRounds(t, binary, servers.Garage(t), rng, backupRounds) })
}
