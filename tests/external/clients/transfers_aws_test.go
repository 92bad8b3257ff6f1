//go:build clients

package clients

import (
	"io"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/fakestores"
	"github.com/spillway-mq/spillway/tests/support/process"
)

// TestTransfersToAStrictBucket has each worker upload through `serve --aws`, to a bucket that demands a KMS key and that never
// completes a worker's first upload in parts.
func TestTransfersToAStrictBucket(t *testing.T) {
	t.Parallel()
	const key = "arn:aws:kms:eu-west-1:111122223333:key/k"
	binary := buildServer(t)
	workers := allWorkers(t, binary)
	account := fakestores.New(t)
	account.DeployWithoutToken("table", "bucket")
	account.DemandKey(key)
	var conflicts atomic.Int32
	var conflicting atomic.Pointer[string] // the ID of the first upload that was to be completed
	stores := fakes3.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if id := r.URL.Query().Get("uploadId"); r.Method == http.MethodPost && id != "" {
			conflicting.CompareAndSwap(nil, &id)
			if *conflicting.Load() == id {
				conflicts.Add(1)
				w.WriteHeader(http.StatusConflict)
				_, _ = io.WriteString(w, "<Error><Code>ConditionalRequestConflict</Code></Error>")
				return
			}
		}
		account.ServeHTTP(w, r)
	}))
	server := process.NewWith(t, process.Options{Binary: binary, Env: stores.Env(), Args: func(addr, _ string) []string {
		return []string{"serve", "--listen", addr, "--aws", "--table", "table", "--bucket", "bucket", "--region", fakestores.Region, "--kms-key", key}
	}})
	d := linkedDeployment{deployment: deploy(t, server), link: startLink(t, stores.Endpoint)} // the URLs bypass the link
	eachTransfer(t, d, workers, func(t *testing.T, x *transfer) {
		conflicting.Store(nil)
		x.expectUploaded(x.startUpload(settings{}))
		expectValue(t, "completions that conflicted", conflicts.Swap(0), map[int64]int32{singleBytes: 0, partsBytes: 1}[x.size])
	})
}
