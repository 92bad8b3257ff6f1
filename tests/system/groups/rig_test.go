package groups_test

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

	"github.com/spillway-mq/spillway/internal/engine/readers"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	orders = "orders"
	index  = "index"
	lease  = queue.DefaultReaderLease
)

// rig is a topic on memory stores, in the time of testing/synctest. Its own System prepares things; readers of the SDK talk to two
// others in turn, whose maps may be old.
type rig struct {
	*system.System
	t       *testing.T
	ctx     context.Context
	store   *memmeta.Store
	objects blob.Store
	random  *seeded
	ids     *queue.IDs
	sdk     *client.Client

	servers [2]atomic.Pointer[http.Handler]
	calls   atomic.Int64
	down    atomic.Bool

	mu sync.Mutex // guards what follows
	// sent and read count the messages of each key, whose bodies count from 0; again is how many were read once more.
	sent, read map[string]int
	again      int
}

type seeded struct {
	mu  sync.Mutex // guards src
	src *rand.ChaCha8
}

func (s *seeded) Read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.src.Read(b)
}

func with(t *testing.T, segments int, test func(*testing.T, *rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{
			t: t, ctx: t.Context(), store: memmeta.New(t), random: &seeded{src: rand.NewChaCha8([32]byte{1})},
			sent: make(map[string]int), read: make(map[string]int),
		}
		r.ids = queue.NewIDs(r.random)
		r.objects = memblob.New(t, time.Now, memblob.Options{IDs: r.ids})
		r.System = r.system(r.store)
		r.restart()
		r.sdk = r.client(direct{rest.New(r.System, rest.Deps{})})
		_, _, err := r.Topics.Create(r.ctx, orders, topics.Config{MinSegments: segments, MaxSegments: queue.MaxSegments})
		r.must(err)
		test(t, r)
	})
}

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) refused(err error, code queue.Code) {
	r.t.Helper()
	if err == nil || queue.CodeOf(err) != code {
		r.t.Fatalf("got %v, want %s", err, code)
	}
}

func (r *rig) system(records meta.Store) *system.System {
	return system.New(system.Deps{
		Meta: records, Blob: r.objects, Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}), IDs: r.ids, KeepSealed: 4,
	})
}

func (r *rig) restart() {
	for i := range r.servers {
		r.servers[i].Store(new(rest.New(r.system(r.store), rest.Deps{})))
	}
}

func (r *rig) client(via http.RoundTripper) *client.Client {
	c, err := client.New("http://127.0.0.1:1", client.Options{HTTPClient: &http.Client{Transport: via}, Random: r.random})
	r.must(err)
	return c
}

// direct passes calls to a handler, without a socket.
type direct struct{ http.Handler }

func (d direct) RoundTrip(req *http.Request) (*http.Response, error) {
	rec := httptest.NewRecorder()
	d.ServeHTTP(rec, req.Clone(req.Context()))
	if err := req.Context().Err(); err != nil {
		return nil, err
	}
	return rec.Result(), nil
}

func (r *rig) topic() *topics.Map {
	m, err := r.Topics.Reload(r.ctx, orders)
	r.must(err)
	return m
}

// send produces the next message of so many keys.
func (r *rig) send(keys int) {
	r.t.Helper()
	var messages []client.Message
	r.mu.Lock()
	for i := range keys {
		key := fmt.Sprint("k", i)
		messages = append(messages, client.Message{Key: []byte(key), Body: []byte(strconv.Itoa(r.sent[key]))})
		r.sent[key]++
	}
	r.mu.Unlock()
	r.produce(orders, messages...)
}

func (r *rig) produce(topic string, messages ...client.Message) {
	r.t.Helper()
	results, err := r.sdk.Produce(r.ctx, topic, messages, client.Guard{})
	r.must(err)
	for _, result := range results {
		r.must(result.Err)
	}
}

// split divides the i-th open segment, and merge joins it with the next one.
func (r *rig) split(i int) {
	_, err := r.Scale.Split(r.ctx, scale.SplitRequest{Topic: orders, Segment: r.topic().Open[i].ID})
	r.must(err)
}

func (r *rig) merge(i int) {
	open := r.topic().Open
	_, err := r.Scale.Merge(r.ctx, scale.MergeRequest{Topic: orders, Segments: []queue.SegmentID{open[i].ID, open[i+1].ID}})
	r.must(err)
}

func (r *rig) status() readers.Status {
	r.t.Helper()
	st, err := r.Readers.Status(r.ctx, orders, index)
	r.must(err)
	return st
}

// even wants so many members to hold all ready segments, each once, within one of even.
func (r *rig) even(members int) {
	r.t.Helper()
	st, ready, held := r.status(), 0, 0
	for _, seg := range st.Segments {
		if !seg.Waiting {
			ready++
		}
		if seg.Waiting != (seg.Member == "") {
			r.t.Fatalf("segment %+v", seg)
		}
	}
	for _, m := range st.Members {
		if held += len(m.Leases); len(m.Leases) < ready/members || len(m.Leases) > ready/members+1 {
			r.t.Fatalf("%s, one of %d members, has %d of %d segments", m.ID, len(st.Members), len(m.Leases), ready)
		}
	}
	if len(st.Members) != members || held != ready {
		r.t.Fatalf("%d members, not %d, have %d leases on %d segments", len(st.Members), members, held, ready)
	}
}

// note is a handler that wants no message before the earlier ones of its key.
func (r *rig) note(_ context.Context, m *client.Received) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	n, err := strconv.Atoi(string(m.Body))
	switch key := string(m.Key); {
	case n > r.read[key]:
		r.t.Errorf("message %d of %s has come before message %d", n, key, r.read[key])
	case n < r.read[key]:
		r.again++
	default:
		r.read[key]++
	}
	return err
}

// complete wants all messages to be read, and at most so many of them once more.
func (r *rig) complete(again int) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, n := range r.sent {
		if r.read[key] != n {
			r.t.Fatalf("%d of %d messages of %s were read", r.read[key], n, key)
		}
	}
	if r.again > again {
		r.t.Fatalf("%d messages were read again", r.again)
	}
}

// process is a running reader of the SDK. While it is cut off it reaches no server; while it is lossy, every third answer is lost.
type process struct {
	r             *rig
	cutOff, lossy atomic.Bool
	calls         atomic.Int64
	cancel        func()
	done          chan struct{}
	err           error
}

var errNetwork = errors.New("the network is down")

func (p *process) RoundTrip(req *http.Request) (*http.Response, error) {
	if p.cutOff.Load() || p.r.down.Load() {
		return nil, errNetwork
	}
	resp, err := direct{*p.r.servers[p.r.calls.Add(1)%2].Load()}.RoundTrip(req)
	if p.lossy.Load() && p.calls.Add(1)%3 == 0 {
		return nil, errNetwork
	}
	return resp, err
}

func (r *rig) start(topic string, o client.ReaderOptions, handle client.Handler) *process {
	ctx, cancel := context.WithCancel(r.ctx)
	p := &process{r: r, cancel: cancel, done: make(chan struct{})}
	reader, err := client.NewReader(r.client(p), topic, o)
	r.must(err)
	go func() {
		defer close(p.done)
		p.err = reader.Run(ctx, handle)
	}()
	r.t.Cleanup(func() { <-p.done })
	synctest.Wait()
	return p
}

func (r *rig) member() *process { return r.start(orders, client.ReaderOptions{Group: index}, r.note) }

func (p *process) wait() error {
	p.r.t.Helper()
	select {
	case <-p.done:
	case <-time.After(time.Hour):
		p.r.t.Fatal("the reader does not end")
	}
	return p.err
}

func (p *process) stop() error {
	p.cancel()
	return p.wait()
}

// kill ends it without a word to the server.
func (p *process) kill() {
	p.cutOff.Store(true)
	p.cancel()
}

// pass lets simulated time go by.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// caller is a member that a test plays itself, with its last assignment.
type caller struct {
	readers.Assignment
	r    *rig
	name string
}

func joinOf(name string) readers.JoinRequest {
	return readers.JoinRequest{Topic: orders, Group: index, Member: name, Lease: lease}
}

func (r *rig) join(name string) *caller {
	r.t.Helper()
	a, err := r.Readers.Join(r.ctx, joinOf(name))
	r.must(err)
	return &caller{a, r, name}
}

func (c *caller) report(positions ...record.SegmentLease) readers.Report {
	return readers.Report{Topic: readers.Topic{Name: orders, ID: c.Topic}, Group: index, Member: c.name, Epoch: c.Epoch, Positions: positions}
}

func (c *caller) releasing(last ...record.SegmentLease) readers.Report {
	report := c.report()
	report.Release = last
	return report
}

// accusing says that all others have expired.
func (c *caller) accusing() readers.Report {
	report := c.report()
	report.Expired = make(map[string]meta.Version)
	for _, m := range c.Members {
		report.Expired[m.ID] = m.Beat
	}
	return report
}

func (c *caller) beat(report readers.Report) {
	c.r.t.Helper()
	var err error
	c.Assignment, err = c.r.Readers.Heartbeat(c.r.ctx, report)
	c.r.must(err)
}

// at is a position in the caller's i-th segment.
func (c *caller) at(i int, offset queue.Offset) record.SegmentLease {
	l := c.Segments[i].SegmentLease
	l.Offset = offset
	return l
}
