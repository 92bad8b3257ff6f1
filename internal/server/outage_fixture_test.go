package server_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// testFleet is servers on one database, in virtual time. Their scans of all topics never finish, as if there were very many.
type testFleet struct {
	t       *testing.T
	network *network
	records meta.Store
	objects blob.Store
	servers []*fleetServer
	// newRelay is nil if the servers exchange no hints.
	newRelay func() notify.Relay

	mu sync.Mutex // guards the fields below
	// calls has the start times of the command's calls, by message body.
	calls                        map[string][]time.Time
	running, maxRunning, aborted int
}

type fleetServer struct {
	process
	primaries primary.Tracker
	outage    atomic.Pointer[outage]
	// stallsAtPromotion starts a stall at the next read of delayed messages, which is the first step of a claim.
	stallsAtPromotion atomic.Bool
}

// outage is a way in which the database becomes unavailable.
type outage struct{ hangs, restarts bool }

const fleetDrainDelay = 5 * time.Second

func newFleet(t *testing.T) *testFleet {
	ids := seed.IDs(t)
	f := &testFleet{
		t: t, network: newNetwork(t), records: memmeta.New(t), objects: memblob.New(t, time.Now, memblob.Options{IDs: ids}),
		calls: make(map[string][]time.Time),
	}
	return f
}

// addServer starts a server. The first one becomes the leader.
func (f *testFleet) addServer() *fleetServer {
	s := &fleetServer{process: process{client: f.network.client}}
	succeeds(f.t)(s.primaries.Observe(primary.ID{Timeline: 1, Started: 1}))
	o := server.Options{Profile: system.PostgreSQL(), Listener: f.network.listen(), Bind: func() server.Binding {
		p := s.primaries.Newest()
		b := server.Binding{Primary: p, Meta: &interruptibleStore{f.records, s, p}, Blob: f.objects, Close: func() {}}
		if f.newRelay != nil {
			b.Relay = f.newRelay()
		}
		return b
	}}
	o.DrainDelay = fleetDrainDelay
	o.Triggers.Commands = map[string]target.Command{"job": f.runJob}
	s.Server = start(f.t, o)
	f.servers = append(f.servers, s)
	time.Sleep(100 * time.Millisecond)
	return s
}

// runJob handles a message such as "a 10s", which takes that long. The name "bad" fails once, and "broken" always.
func (f *testFleet) runJob(ctx context.Context, b *trigger.Batch, _ io.Reader, _ io.Writer) error {
	name, length, _ := strings.Cut(string(b.Messages[0].Body), " ")
	duration, _ := time.ParseDuration(length) // the default is 0
	f.mu.Lock()
	f.calls[name] = append(f.calls[name], time.Now())
	f.running++
	f.maxRunning = max(f.maxRunning, f.running)
	f.mu.Unlock()
	err := backoff.Sleep(ctx, duration)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.running--
	if err != nil {
		f.aborted++
	} else if name == "broken" || name == "bad" && len(f.calls[name]) == 1 {
		return errors.New("failed")
	}
	return err
}

func (f *testFleet) wantCalls(name string, want int) []time.Time {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.calls[name]) != want {
		f.t.Fatalf("the message %s had %d calls, want %d; all calls: %v", name, len(f.calls[name]), want, f.calls)
	}
	return slices.Clone(f.calls[name])
}

func (f *testFleet) request(s *fleetServer, method, path, body string) {
	f.t.Helper()
	if a := call(s.client, method, s.URL()+"/v1/topics/"+path, strings.NewReader(body)); a.status/100 != 2 {
		f.t.Fatalf("%s %s: got %+v, want success", method, path, a)
	}
}

// addTrigger creates a topic with the subscription s and its trigger.
func (f *testFleet) addTrigger(s *fleetServer, topic, subscription, config string) {
	f.t.Helper()
	f.request(s, http.MethodPut, topic, `{"delays":"allowed"}`)
	f.request(s, http.MethodPut, topic+"/subscriptions/s", subscription)
	f.request(s, http.MethodPut, topic+"/subscriptions/s/trigger", config)
}

func (f *testFleet) send(s *fleetServer, topic string, bodies ...string) {
	f.t.Helper()
	for _, body := range bodies {
		f.request(s, http.MethodPost, topic+"/messages", `{"messages":[{"body":"`+body+`"}]}`)
	}
}

// interrupt makes the database unavailable. The first server is the last to reach it again, half a second after each other one.
func (f *testFleet) interrupt(o outage, length time.Duration) {
	for _, s := range f.servers {
		s.outage.Store(&o)
	}
	time.Sleep(length)
	for i, s := range slices.Backward(f.servers) {
		if id := s.primaries.Newest().ID; o.restarts {
			id.Started++
			succeeds(f.t)(s.primaries.Observe(id))
		}
		s.outage.Store(nil)
		if i > 0 {
			time.Sleep(500 * time.Millisecond)
		}
	}
}

// interruptibleStore is a server's connection to one primary.
type interruptibleStore struct {
	meta.Store
	server  *fleetServer
	primary *primary.Primary
}

func (s *interruptibleStore) admit(ctx context.Context) error {
	for o := s.server.outage.Load(); o != nil; o = s.server.outage.Load() {
		if !o.hangs {
			return &queue.Error{Op: "call", Kind: queue.KindUnavailable}
		}
		if backoff.Sleep(ctx, 100*time.Millisecond) != nil {
			return meta.Canceled(ctx, "call")
		}
	}
	return s.primary.Admit("call")
}

// admitWrite makes writes take time, so that it matters which one is sent first. Writes that hung are slow to resume.
func (s *interruptibleStore) admitWrite(ctx context.Context) error {
	time.Sleep(time.Millisecond)
	if o := s.server.outage.Load(); o != nil && o.hangs {
		defer time.Sleep(200 * time.Millisecond)
	}
	return s.admit(ctx)
}

func (s *interruptibleStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if err := s.admit(ctx); err != nil {
		return meta.Item{}, err
	}
	return s.Store.Get(ctx, key)
}

func (s *interruptibleStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if err := s.admit(ctx); err != nil {
		return nil, err
	}
	return s.Store.GetAll(ctx, keys)
}

func (s *interruptibleStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if strings.HasPrefix(q.PK, "d/") && s.server.stallsAtPromotion.Swap(false) {
		s.server.outage.Store(&outage{hangs: true})
	}
	if q.PK == record.NamespacePK {
		<-ctx.Done()
	}
	if err := s.admit(ctx); err != nil {
		return meta.Page{}, err
	}
	return s.Store.Query(ctx, q)
}

func (s *interruptibleStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if err := s.admitWrite(ctx); err != nil {
		return meta.Result{}, err
	}
	return s.Store.Apply(ctx, op)
}

func (s *interruptibleStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := s.admitWrite(ctx); err != nil {
		return nil, err
	}
	return s.Store.Transact(ctx, ops)
}
