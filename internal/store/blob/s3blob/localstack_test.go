//go:build localstacks3

package s3blob_test

import (
	"testing"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

// TestLocalStack configures the store as for Amazon S3, with a KMS key, so that the signatures of URLs cover its headers too.
func TestLocalStack(t *testing.T) {
	b := servers.LocalStack(t)
	e := endpoint{url: b.Endpoint, key: b.AccessKey, secret: b.SecretKey, huge: -1, ownServer: true, kmsKey: firstKey}
	testServer(t, e)
	t.Run("modified URLs", func(t *testing.T) { tamperedURLs(t, e) })
}
