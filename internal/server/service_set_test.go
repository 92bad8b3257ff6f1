package server_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestDatabaseFailoverReplacesTheServices(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var primaries primary.Tracker
		succeeds(t)(primaries.Observe(primary.ID{Timeline: 1, Started: 1}))
		byTimeline := map[uint32]*memmeta.Store{1: memmeta.New(t), 2: memmeta.New(t)} // the standby has received nothing
		objects := memblob.New(t, time.Now, memblob.Options{IDs: seed.IDs(t)})
		memory := newNetwork(t)
		var api, configAPI http.Handler
		o := server.Options{
			Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{}), Profile: system.PostgreSQL(), Listener: memory.listen(),
			Bind: func() server.Binding {
				p := primaries.Newest()
				return server.Binding{Primary: p, Meta: byTimeline[p.ID.Timeline], Blob: objects, Close: func() {}}
			},
			Intercept: func(h http.Handler) http.Handler { api = h; return h },
		}
		o.Listen = "127.0.0.1:0"
		o.Prepare = func(h http.Handler) error { configAPI = h; return nil }
		s, err := server.Start(t.Context(), o)
		succeeds(t)(s, err)
		t.Cleanup(func() { _ = s.Close(context.Background()) })
		get := func(h http.Handler, path string) *httptest.ResponseRecorder {
			w := httptest.NewRecorder()
			h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, s.URL()+path, http.NoBody))
			return w
		}
		setUpWith(t, memory.client, s)
		c := connect(t, &process{Server: s, client: memory.client})
		succeeds(t)(nil, produceOne(t, c))

		succeeds(t)(primaries.Observe(primary.ID{Timeline: 2, Started: 2}))
		for _, h := range []http.Handler{api, configAPI} {
			if got := get(h, "/v1/topics/t").Code; got != http.StatusNotFound {
				t.Errorf("got status %d for a topic that the failover has lost, want 404", got)
			}
		}
		setUpWith(t, memory.client, s)
		succeeds(t)(nil, produceOne(t, c))

		succeeds(t)(primaries.Observe(primary.ID{Timeline: 2, Started: 3})) // a restart
		if got, err := c.Claim(t.Context(), "t", "s", client.ClaimOptions{}); err != nil || len(got) != 1 {
			t.Errorf("got %v, %v, want the message that the new primary has acknowledged", got, err)
		}
		if !strings.Contains(get(api, "/metrics").Body.String(), "\nspillway_failovers_total 1\n") {
			t.Error("the metrics do not count exactly one failover")
		}
		time.Sleep(time.Second)
		if !strings.Contains(get(api, "/metrics").Body.String(), "\nspillway_failover_lost_messages 1\n") {
			t.Error("the metrics do not count exactly one lost message")
		}
		if got := get(api, "/v1/overview").Body.String(); !strings.Contains(got, `"code":"failover_loss"`) {
			t.Errorf("got the overview %s, want the lost message", got)
		}
	})
}
