package server_test

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// replicatedServer is a server whose database has a synchronous standby. It has the topic t and its subscription s.
type replicatedServer struct {
	process
	t         *testing.T
	primaries primary.Tracker
	records   *memmeta.Store
}

func withReplicatedServer(t *testing.T, test func(*testing.T, *replicatedServer)) {
	faketime.Test(t, func(t *testing.T) {
		memory := newNetwork(t)
		s := &replicatedServer{process: process{client: memory.client}, t: t, records: memmeta.New(t)}
		succeeds(t)(s.primaries.Observe(primary.ID{Timeline: 1}))
		ids := seed.IDs(t)
		objects := memblob.New(t, time.Now, memblob.Options{IDs: ids})
		s.Server = start(t, server.Options{
			Profile: system.PostgreSQL(), Listener: memory.listen(),
			Bind: func() server.Binding {
				p := s.primaries.Newest()
				bound := meta.Observe(s.records, meta.Listener{BeforeWrite: func(context.Context, meta.Write) error { return p.Admit("write") }})
				return server.Binding{Primary: p, Meta: bound, Blob: objects, Close: func() {}}
			},
		})
		setUpWith(t, s.client, s.Server)
		test(t, s)
	})
}

// promote replaces the primary. It sends no request, so the server has to notice that by itself.
func (s *replicatedServer) promote() {
	succeeds(s.t)(s.primaries.Observe(primary.ID{Timeline: s.primaries.Newest().ID.Timeline + 1}))
}

func TestTriggersContinueAfterAFailover(t *testing.T) {
	withReplicatedServer(t, func(t *testing.T, s *replicatedServer) {
		c, ctx, ok := connect(t, &s.process), t.Context(), succeeds(t)
		ok(c.CreateTopic(ctx, "source", client.TopicConfig{}))
		ok(c.CreateSubscription(ctx, "source", "forward", client.SubscriptionConfig{Ordering: new("key")}))
		ok(c.SetTrigger(ctx, "source", "forward", client.TriggerConfig{Forward: &wire.Forward{Topic: "t"}}))
		for failovers := range 3 {
			ok(c.Produce(ctx, "source", []client.Message{{Key: []byte("k")}}, client.Guard{}))
			time.Sleep(time.Minute) // the leases of the previous service set expire
			wantStored(t, &s.process, failovers+1)
			s.promote()
		}
	})
}

// recordingOutboxes sends one message each time that it is started.
type recordingOutboxes struct {
	prometheus.Collector
	t *testing.T

	mu    sync.Mutex // guards calls
	calls []string
}

func (o *recordingOutboxes) record(call string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.calls = append(o.calls, call)
}

func (o *recordingOutboxes) Start(sys *system.System) (stop func()) {
	o.record("start")
	if _, err := sys.Produce.Produce(o.t.Context(), produce.Request{Topic: "t", Messages: []produce.Message{{Body: []byte("row")}}}); err != nil {
		o.t.Errorf("drain: %v", err)
	}
	return func() { o.record("stop") }
}

func (o *recordingOutboxes) Close() { o.record("close") }

func (*recordingOutboxes) Holds(*system.System, *catalog.Map) bool { return false }

func (*recordingOutboxes) Len() int { return 1 }

func (*recordingOutboxes) Problems(record.Scope) []wire.Problem { return nil }

func TestOutboxesDrainIntoEachServiceSet(t *testing.T) {
	withReplicatedServer(t, func(t *testing.T, s *replicatedServer) {
		outboxes := &recordingOutboxes{Collector: prometheus.NewRegistry(), t: t}
		server.DrainOutboxes(s.Server, outboxes)
		for range 2 {
			s.promote()
			time.Sleep(time.Second)
		}
		wantStored(t, &s.process, 3)
		succeeds(t)(nil, s.Close(t.Context()))
		if want := []string{"start", "stop", "start", "stop", "start", "stop", "close"}; !slices.Equal(outboxes.calls, want) {
			t.Errorf("got the calls %q, want %q", outboxes.calls, want)
		}
	})
}

func TestReloadedTokensApplyAfterAFailover(t *testing.T) {
	withReplicatedServer(t, func(t *testing.T, s *replicatedServer) {
		wantOnly := func(valid string) {
			t.Helper()
			for _, token := range []string{"first", "second"} {
				req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL()+"/v1/topics/t", http.NoBody)
				succeeds(t)(req, err)
				req.Header.Set("Authorization", "Bearer "+token)
				resp, err := s.client.Do(req)
				if err != nil {
					t.Fatal(err)
				}
				_ = resp.Body.Close()
				if (resp.StatusCode == http.StatusOK) != (token == valid) {
					t.Errorf("got status %d for the token %q, want only %q to be accepted", resp.StatusCode, token, valid)
				}
			}
		}
		succeeds(t)(nil, s.Reload(server.Access{Token: "first"}, nil, nil))
		s.promote()
		wantOnly("first")
		succeeds(t)(nil, s.Reload(server.Access{Token: "second"}, nil, nil))
		wantOnly("second")
	})
}

func TestServerIsRegisteredOnceAfterAFailover(t *testing.T) {
	withReplicatedServer(t, func(t *testing.T, s *replicatedServer) {
		registered := func() (ids []string) {
			for r, err := range meta.Records[*record.Server](t.Context(), s.records, meta.Range{PK: record.ClusterPK}) {
				succeeds(t)(r, err)
				ids = append(ids, r.ID)
			}
			return ids
		}
		time.Sleep(2 * time.Second)
		before := registered()
		s.promote()
		time.Sleep(2 * time.Second)
		if after := registered(); len(before) != 1 || len(after) != 1 || before[0] == after[0] {
			t.Errorf("the servers were %q and are now %q, want one server with a new ID", before, after)
		}
	})
}
