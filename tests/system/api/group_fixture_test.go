package api

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	ordersTopic = "orders"
	groupName   = "index"
	lease       = queue.DefaultReaderLease
)

// groupFixture is a system with the topic "orders", in simulated time. Tests prepare state through its first process. SDK
// readers alternate between two other processes, whose cached maps may be stale.
type groupFixture struct {
	*testsys.System
	ctx    context.Context
	random *seeded
	sdk    *client.Client

	servers [2]atomic.Pointer[http.Handler]
	calls   atomic.Int64
	down    atomic.Bool

	mu sync.Mutex // guards the fields below
	// sent and read count the messages of each key, whose bodies count up from 0. reread counts repeated reads.
	sent, read map[string]int
	reread     int
}

// seeded is a reproducible source of random bytes that servers and clients share.
type seeded struct {
	mu  sync.Mutex // guards src
	src *rand.ChaCha8
}

func (s *seeded) Read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.src.Read(b)
}

func withGroupFixture(t *testing.T, segments int, test func(*testing.T, *groupFixture)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		stores := teststore.New(t, teststore.Options{RealTime: true})
		random := &seeded{src: seed.Stream(t, 1)}
		deps := system.Deps{Profile: testsys.Profile(t), IDs: queue.NewIDs(random), KeepSealed: 4}
		fx := &groupFixture{
			System: testsys.New(stores, deps), ctx: t.Context(), random: random,
			sent: make(map[string]int), read: make(map[string]int),
		}
		fx.restartServers()
		fx.sdk = fx.client(direct{rest.New(fx.Process.System, rest.Deps{})})
		fx.CreateTopic(ordersTopic, topics.Config{MinSegments: segments, MaxSegments: queue.MaxSegments})
		test(t, fx)
	})
}

func (fx *groupFixture) restartServers() {
	for i := range fx.servers {
		fx.servers[i].Store(new(rest.New(fx.NewProcess().System, rest.Deps{})))
	}
}

func (fx *groupFixture) client(via http.RoundTripper) *client.Client {
	c, err := client.New("http://127.0.0.1:1", client.Options{HTTPClient: &http.Client{Transport: via}, Random: fx.random})
	fx.Must(err)
	return c
}

// direct is an http.RoundTripper that calls a handler without a socket.
type direct struct{ http.Handler }

func (d direct) RoundTrip(req *http.Request) (*http.Response, error) {
	rec := httptest.NewRecorder()
	d.ServeHTTP(rec, req.Clone(req.Context()))
	if err := req.Context().Err(); err != nil {
		return nil, err
	}
	return rec.Result(), nil
}

// send produces the next message for each of the first keys keys.
func (fx *groupFixture) send(keys int) {
	fx.T.Helper()
	var messages []client.Message
	fx.mu.Lock()
	for i := range keys {
		key := fmt.Sprint("k", i)
		messages = append(messages, client.Message{Key: []byte(key), Body: []byte(strconv.Itoa(fx.sent[key]))})
		fx.sent[key]++
	}
	fx.mu.Unlock()
	fx.produce(ordersTopic, messages...)
}

func (fx *groupFixture) produce(topic string, messages ...client.Message) {
	fx.T.Helper()
	results, err := fx.sdk.Produce(fx.ctx, topic, messages, client.Guard{})
	fx.Must(err)
	for _, result := range results {
		fx.Must(result.Err)
	}
}

// split splits the i-th open segment.
func (fx *groupFixture) split(i int) {
	fx.Must(fx.Scale.Split(fx.ctx, scale.SplitRequest{Topic: ordersTopic, Segment: fx.Topic(ordersTopic).Open[i].ID}))
}

// merge merges the i-th open segment with the next one.
func (fx *groupFixture) merge(i int) {
	open := fx.Topic(ordersTopic).Open
	fx.Must(fx.Scale.Merge(fx.ctx, scale.MergeRequest{Topic: ordersTopic, Segments: []queue.SegmentID{open[i].ID, open[i+1].ID}}))
}

func (fx *groupFixture) groupStatus() readers.Status {
	fx.T.Helper()
	st, err := fx.Readers.Status(fx.ctx, ordersTopic, groupName)
	fx.Must(err)
	return st
}

// wantBalanced checks that the group has so many members, that each ready segment has exactly one owner, and that the
// members' shares differ by at most one.
func (fx *groupFixture) wantBalanced(members int) {
	fx.T.Helper()
	st, ready, held := fx.groupStatus(), 0, 0
	for _, seg := range st.Segments {
		if !seg.Waiting {
			ready++
		}
		if seg.Waiting != (seg.Member == "") {
			fx.T.Fatalf("segment %+v must have an owner exactly if it is not waiting", seg)
		}
	}
	for _, m := range st.Members {
		held += len(m.Leases)
		if len(m.Leases) < ready/members || len(m.Leases) > ready/members+1 {
			fx.T.Fatalf("%s, one of %d members, has %d of %d segments", m.ID, len(st.Members), len(m.Leases), ready)
		}
	}
	if len(st.Members) != members || held != ready {
		fx.T.Fatalf("got %d members with %d leases, want %d with %d", len(st.Members), held, members, ready)
	}
}

// record is a reader's handler. It counts messages, and checks that they arrive in order within each key.
func (fx *groupFixture) record(_ context.Context, m *client.Received) error {
	fx.mu.Lock()
	defer fx.mu.Unlock()
	n, err := strconv.Atoi(string(m.Body))
	switch key := string(m.Key); {
	case n > fx.read[key]:
		fx.T.Errorf("message %d of %s arrived before message %d", n, key, fx.read[key])
	case n < fx.read[key]:
		fx.reread++
	default:
		fx.read[key]++
	}
	return err
}

// wantAllRead checks that every message was read, with at most maxRereads repeated reads.
func (fx *groupFixture) wantAllRead(maxRereads int) {
	fx.T.Helper()
	fx.mu.Lock()
	defer fx.mu.Unlock()
	for key, n := range fx.sent {
		if fx.read[key] != n {
			fx.T.Fatalf("%d of %d messages of %s were read", fx.read[key], n, key)
		}
	}
	if fx.reread > maxRereads {
		fx.T.Fatalf("%d messages were read again, want at most %d", fx.reread, maxRereads)
	}
}

// runningReader is a running client.Reader and its transport. While cutOff is set it reaches no server; while lossy is
// set, every third response is lost.
type runningReader struct {
	fx            *groupFixture
	cutOff, lossy atomic.Bool
	calls         atomic.Int64
	cancel        func()
	done          chan struct{}
	err           error
}

var errNetwork = errors.New("the network is down")

func (p *runningReader) RoundTrip(req *http.Request) (*http.Response, error) {
	if p.cutOff.Load() || p.fx.down.Load() {
		return nil, errNetwork
	}
	resp, err := direct{*p.fx.servers[p.fx.calls.Add(1)%2].Load()}.RoundTrip(req)
	if p.lossy.Load() && p.calls.Add(1)%3 == 0 {
		return nil, errNetwork
	}
	return resp, err
}

func (fx *groupFixture) start(topic string, o client.ReaderOptions, handle client.Handler) *runningReader {
	ctx, cancel := context.WithCancel(fx.ctx)
	p := &runningReader{fx: fx, cancel: cancel, done: make(chan struct{})}
	reader, err := client.NewReader(fx.client(p), topic, o)
	fx.Must(err)
	go func() {
		defer close(p.done)
		p.err = reader.Run(ctx, handle)
	}()
	fx.T.Cleanup(func() { <-p.done })
	synctest.Wait()
	return p
}

func (fx *groupFixture) member() *runningReader {
	return fx.start(ordersTopic, client.ReaderOptions{Group: groupName}, fx.record)
}

func (p *runningReader) wait() error {
	p.fx.T.Helper()
	select {
	case <-p.done:
	case <-time.After(time.Hour):
		p.fx.T.Fatal("the reader has not ended within an hour")
	}
	return p.err
}

func (p *runningReader) stop() error {
	p.cancel()
	return p.wait()
}

// kill ends the reader without letting it notify the server.
func (p *runningReader) kill() {
	p.cutOff.Store(true)
	p.cancel()
}

// advance lets simulated time pass, and waits until all goroutines are blocked.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// manualMember is a group member that a test drives directly, with its latest assignment.
type manualMember struct {
	readers.Assignment
	fx   *groupFixture
	name string
}

func joinRequest(name string) readers.JoinRequest {
	return readers.JoinRequest{Topic: ordersTopic, Group: groupName, Member: name, Lease: lease}
}

func (fx *groupFixture) join(name string) *manualMember {
	fx.T.Helper()
	a, err := fx.Readers.Join(fx.ctx, joinRequest(name))
	fx.Must(err)
	return &manualMember{a, fx, name}
}

func (c *manualMember) report(positions ...record.SegmentLease) readers.Report {
	return readers.Report{Topic: readers.Topic{Name: ordersTopic, ID: c.Topic}, Group: groupName, Member: c.name, Epoch: c.Epoch, Positions: positions}
}

func (c *manualMember) releasing(last ...record.SegmentLease) readers.Report {
	report := c.report()
	report.Release = last
	return report
}

// accusing returns a report that declares all listed members expired.
func (c *manualMember) accusing() readers.Report {
	report := c.report()
	report.Expired = make(map[string]meta.Version)
	for _, m := range c.Members {
		report.Expired[m.ID] = m.Beat
	}
	return report
}

func (c *manualMember) heartbeat(report readers.Report) {
	c.fx.T.Helper()
	var err error
	c.Assignment, err = c.fx.Readers.Heartbeat(c.fx.ctx, report)
	c.fx.Must(err)
}

// at returns a position in the caller's i-th segment.
func (c *manualMember) at(i int, offset queue.Offset) record.SegmentLease {
	l := c.Segments[i].SegmentLease
	l.Offset = offset
	return l
}
