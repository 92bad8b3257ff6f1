//go:build clients && postgres

package clients

import (
	"path/filepath"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

func TestSQSOnPostgres(t *testing.T) {
	t.Parallel()
	url := startPostgresCluster(t)
	runSQSClients(t, url, awsEnvironment(t, url))
}

func TestSNSOnPostgres(t *testing.T) {
	t.Parallel()
	url := startPostgresCluster(t)
	runSNSClients(t, url, awsEnvironment(t, url))
}

// startPostgresCluster starts two processes on one database, and returns the URL of a proxy that alternates between them.
func startPostgresCluster(t *testing.T) string {
	t.Helper()
	keys := filepath.Join(t.TempDir(), "keys")
	write(t, keys, awsKeys)
	var urls []string
	for _, server := range process.NewCluster(t, 2, servers.Postgres(t).URL(), "--aws-keys", keys) {
		server.Start()
		urls = append(urls, server.URL())
	}
	return proxy.RoundRobin(t, urls...)
}
