//go:build postgres

package s3blob_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/servers"
)

// endpointOf configures the store as package cloud does for a custom endpoint. The check for constant memory is left to
// versitygw, because it cannot run in parallel with other tests.
func endpointOf(b servers.Bucket) endpoint {
	return endpoint{url: b.Endpoint, key: b.AccessKey, secret: b.SecretKey, huge: -1, fallback: true, ownServer: true}
}

func TestSeaweedFS(t *testing.T) {
	t.Parallel()
	e := endpointOf(servers.SeaweedFS(t))
	e.ignoresCRC, e.slowConflicts, e.guessesTypes = true, true, true
	testServer(t, e)
	t.Run("modified URLs", func(t *testing.T) { tamperedURLs(t, e) })
}

func TestMinIO(t *testing.T) {
	t.Parallel()
	e := endpointOf(servers.MinIO(t))
	testServer(t, e)
	t.Run("modified URLs", func(t *testing.T) { tamperedURLs(t, e) })
}

func TestProbeRefusesGarage(t *testing.T) {
	b := servers.Garage(t)
	e := endpointOf(b)
	s := newStore(t, e.client(nil), b.Name, e.options())
	if err := s3blob.Probe(t.Context(), s); !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "ignores conditional writes") {
		t.Errorf("got %v", err)
	}
	if left := keysIn(t, s); len(left) > 0 {
		t.Errorf("the probe left %q", left)
	}
}
