//go:build browser && postgres

package console

import (
	"crypto/rand"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/proxy"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// TestInBrowser_Cluster repeats the tests of job queues and downloads on two servers with PostgreSQL and a bucket. A load balancer
// sends each request to the other server.
func TestInBrowser_Cluster(t *testing.T) {
	bucket, token := servers.MinIO(t), rand.Text()+rand.Text()
	options := process.Options{
		Binary: process.Build(t),
		Env:    append(bucket.Env(), "SPILLWAY_TOKEN="+token),
		Args: process.PostgresArgs(servers.Postgres(t).URL(),
			"--bucket", bucket.Name, "--region", bucket.Region, "--bucket-endpoint", bucket.Endpoint),
	}
	first, second := process.NewWith(t, options), process.NewWith(t, options)
	first.Start()
	second.Start()
	t.Setenv("CLUSTER_URL", proxy.RoundRobin(t, first.URL(), second.URL()))
	t.Setenv("CLUSTER_TOKEN", token)
	t.Setenv("CLUSTER_BUCKET_URL", bucket.Endpoint)
	runInBrowser(t, options.Binary, "job-queues.test.js", "downloads.test.js")
}
