package cloud_test

import (
	"context"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

// The second round of concurrent calls must not open a new connection.
func TestConnectionsAreReused(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const calls = 200
		var opened atomic.Int64
		var here sync.WaitGroup // until all calls of a round are under way, each on its own connection
		server := memnet.Serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			here.Done()
			here.Wait()
		}))
		client := cloud.HTTPClient().WithTransportOptions(func(transport *http.Transport) {
			transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
				opened.Add(1)
				return server.DialContext(ctx, network, address)
			}
		})
		for round := range 2 {
			here.Add(calls)
			var wg sync.WaitGroup
			for range calls {
				wg.Go(func() {
					r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, http.NoBody)
					if err != nil {
						t.Error(err)
						return
					}
					resp, err := client.Do(r)
					if err != nil {
						t.Error(err)
						return
					}
					if err := resp.Body.Close(); err != nil {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			synctest.Wait() // until every connection is idle
			if n := opened.Load(); n != calls {
				t.Errorf("%d connections after round %d, want %d", n, round+1, calls)
			}
		}
	})
}

// DynamoDB closes idle connections after a minute, so the client must close them sooner.
func TestIdleConnectionsCloseWithinAMinute(t *testing.T) {
	if d := cloud.HTTPClient().GetTransport().IdleConnTimeout; d <= 0 || d > 50*time.Second {
		t.Errorf("an idle connection is kept for %v", d)
	}
}
