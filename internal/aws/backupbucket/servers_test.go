//go:build postgres

package backupbucket

import (
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestBackupBucketOnMinIO(t *testing.T) {
	server := servers.MinIO(t)
	testServer(t, server)
	server.Name = "missing"
	wantFailures(t, server, queue.KindInternal, "the bucket does not exist")
}

// SeaweedFS creates a missing bucket for an administrator, so that case does not apply.
func TestBackupBucketOnSeaweedFS(t *testing.T) { testServer(t, servers.SeaweedFS(t)) }

func TestBackupBucketOnGarage(t *testing.T) {
	server := servers.Garage(t)
	testServer(t, server)
	server.Name = "missing"
	wantFailures(t, server, queue.KindInternal, "the bucket does not exist")
}

func testServer(t *testing.T, server servers.Bucket) {
	testFiles(t, server, 9<<20) // larger than any file of a backup
	testManyFiles(t, server)
	server.SecretKey = "a-wrong-secret"
	wantFailures(t, server, queue.KindUnavailable, "rejected the credentials")
}
