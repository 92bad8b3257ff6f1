package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/background/cluster"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// fixture is a cluster of running members, and the network between them.
type fixture struct {
	*teststore.Stores
	t *testing.T
	// servers has the servers that clients use, and topics has one segment of each topic that they use.
	servers []*server
	topics  []*record.Segment
	// rollCalls gives the servers that are added later a way to signal each other, as on PostgreSQL.
	rollCalls bool
	byID      sync.Map
	sent      atomic.Int64
}

type server struct {
	*cluster.Member
	// load is the average number of requests per second for each topic.
	load int
	stop func()

	frozen, refuses, storeFails atomic.Bool
	cpuPercent                  atomic.Int64
	// networkMillis delays all calls to the server, callMillis those but pings, and writeMillis its heartbeats.
	networkMillis, callMillis, writeMillis atomic.Int64

	mu  sync.Mutex // guards log
	log bytes.Buffer
}

func (s *server) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(line)
}

func (s *server) logged(text string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Count(s.log.String(), text)
}

// serverStore applies the faults of a server to its writes.
type serverStore struct {
	meta.Store
	server *server
}

func (s serverStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if s.server.storeFails.Load() {
		return meta.Result{}, errors.New("the store is unreachable")
	}
	time.Sleep(time.Duration(s.server.writeMillis.Load()) * time.Millisecond)
	return s.Store.Apply(ctx, op)
}

func newFixture(t *testing.T) *fixture {
	return &fixture{Stores: teststore.New(t, teststore.Options{RealTime: true}), t: t}
}

// withCluster runs a test on servers that have all used the topics heavily for 12 seconds. The first is the coordinator.
func withCluster(t *testing.T, servers, topics int, test func(*testing.T, *fixture)) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		for range topics {
			f.topics = append(f.topics, &record.Segment{Topic: f.IDs.Topic(), ID: f.IDs.Segment(), Range: queue.Ring()})
		}
		for range servers {
			f.add(nil)
		}
		f.run(12)
		test(t, f)
	})
}

func (f *fixture) add(change func(*cluster.Deps)) *server {
	s := &server{load: 40}
	d := cluster.Deps{
		Meta: serverStore{f.Meta, s}, IDs: f.IDs, Clock: f.Now, Transport: f,
		Address: f.IDs.ID(), Logger: slog.New(slog.NewTextHandler(s, nil)),
		CPU: func() float64 { return float64(s.cpuPercent.Load()) / 100 }, MaxWaiting: 100,
	}
	if f.rollCalls {
		d.RollCall = func() {
			for _, other := range f.byID.Range {
				if other != s {
					other.(*server).RequestHeartbeat()
				}
			}
		}
	}
	if change != nil {
		change(&d)
	}
	s.Member = cluster.New(d)
	f.servers = append(f.servers, s)
	f.byID.Store(s.ID(), s)
	ctx, cancel := context.WithCancel(f.t.Context())
	var running sync.WaitGroup
	running.Go(func() { s.Run(ctx) })
	s.stop = func() {
		cancel()
		running.Wait()
	}
	f.t.Cleanup(s.stop)
	time.Sleep(7 * time.Millisecond) // so that no two servers tick at the same instant
	return s
}

func (f *fixture) kill(s *server) {
	s.stop()
	s.refuses.Store(true)
	f.servers = f.others(s)
}

func (f *fixture) others(s *server) []*server {
	return slices.DeleteFunc(slices.Clone(f.servers), func(other *server) bool { return other == s })
}

// Send implements cluster.Transport. A claim waits until it is canceled.
func (f *fixture) Send(ctx context.Context, to *record.Server, method ownership.Method, request []byte) ([]byte, error) {
	f.sent.Add(1)
	found, _ := f.byID.Load(to.ID)
	s, _ := found.(*server)
	if s == nil || s.refuses.Load() {
		return nil, errors.New("refused")
	}
	if s.frozen.Load() || method == ownership.MethodClaim {
		<-ctx.Done()
	}
	millis := s.networkMillis.Load()
	if method != ownership.MethodPing {
		millis += s.callMillis.Load()
	}
	if err := errors.Join(backoff.Sleep(ctx, time.Duration(millis)*time.Millisecond), ctx.Err()); err != nil {
		return nil, err
	}
	return s.Handler(func(context.Context, ownership.Method, []byte) ([]byte, error) { return nil, nil })(ctx, method, request)
}

// run applies the load, with up to 20% of noise. Each second, a server with load forwards one append for each topic.
func (f *fixture) run(seconds int) {
	for range seconds {
		for _, s := range f.servers {
			for _, seg := range f.topics {
				for range s.load * (80 + int(f.IDs.Nonce()[0])%41) / 100 {
					s.Observe(seg)
				}
				if owner := s.Owner(seg.Topic); owner != "" && s.load > 0 {
					go func() { _, _ = s.Call(f.t.Context(), owner, ownership.MethodAppend, nil, 0) }()
				}
			}
		}
		time.Sleep(time.Second)
		synctest.Wait()
	}
}

func (f *fixture) setLoad(load int, cpuPercent int64) {
	for _, s := range f.servers {
		s.load = load
		s.cpuPercent.Store(cpuPercent)
	}
}

// ownerOf returns the owner on which all servers must agree, or nil if there is none.
func (f *fixture) ownerOf(topic queue.TopicID) (owner *server) {
	f.t.Helper()
	id := f.servers[0].SoleOwner(topic)
	for i, s := range f.servers {
		forwardTo := id
		if s.ID() == id {
			owner, forwardTo = s, ""
		}
		if s.SoleOwner(topic) != id || s.Owner(topic) != forwardTo {
			f.t.Fatalf("server %d has the owner %q and forwards to %q, but server 0 has the owner %q", i, s.SoleOwner(topic), s.Owner(topic), id)
		}
	}
	if id != "" && owner == nil {
		f.t.Fatalf("the owner %s is not in service", id)
	}
	return owner
}

// owner returns the owner of the first topic.
func (f *fixture) owner() *server {
	f.t.Helper()
	return f.ownerOf(f.topics[0].Topic)
}

// quietOwners returns the owners of many unused topics, and checks that n servers own a fair part each.
func (f *fixture) quietOwners(n int) (owners []*server) {
	f.t.Helper()
	counts := make(map[*server]int)
	for i := range 600 {
		owners = append(owners, f.ownerOf(queue.TopicID(fmt.Sprintf("%024d", i))))
		counts[owners[i]]++
	}
	if shares := slices.Sorted(maps.Values(counts)); counts[nil] > 0 || len(shares) != n || shares[0] < 300/n {
		f.t.Fatalf("the shares are %v, and %d topics have no owner; want %d even shares", shares, counts[nil], n)
	}
	return owners
}

func (f *fixture) busyOwners() (owners []*server) {
	f.t.Helper()
	for _, seg := range f.topics {
		owners = append(owners, f.ownerOf(seg.Topic))
	}
	return owners
}

// wantShares checks how many of the busy topics each server owns.
func (f *fixture) wantShares(want ...int) {
	f.t.Helper()
	var got []int
	for _, s := range f.servers {
		got = append(got, len(slices.DeleteFunc(f.busyOwners(), func(owner *server) bool { return owner != s })))
	}
	if !slices.Equal(got, want) {
		f.t.Fatalf("the servers own %v topics, want %v", got, want)
	}
}

// wantStable checks that the busy topics have these owners throughout a period.
func (f *fixture) wantStable(seconds int, want ...*server) {
	f.t.Helper()
	for second := range seconds {
		if !slices.Equal(f.busyOwners(), want) {
			f.t.Fatalf("after %d seconds, the owners are not the expected ones", second)
		}
		f.run(1)
	}
}

// wantListed checks that a server lists exactly the servers in service, and returns that list.
func (f *fixture) wantListed(by *server) map[string]cluster.ServerStatus {
	f.t.Helper()
	list, err := by.List(f.t.Context())
	f.Must(err)
	byID := make(map[string]cluster.ServerStatus)
	for _, s := range list {
		byID[s.ID] = s
	}
	if len(list) != len(f.servers) || slices.ContainsFunc(f.servers, func(s *server) bool { return byID[s.ID()].ID == "" }) {
		f.t.Fatalf("got the list %+v, want the %d servers in service", list, len(f.servers))
	}
	return byID
}
