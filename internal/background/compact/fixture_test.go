package compact_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system on memory stores, with helpers that run compactors and compare what readers see.
type fixture struct {
	*testsys.System
	// targetBytes, paidCalls and localBodies configure the compactors that the fixture creates.
	targetBytes int64
	paidCalls   bool
	localBodies bool
	// clockHolds is locked for reading by holdClock, and for writing by advanceBetweenRequests.
	clockHolds sync.RWMutex
}

func newFixture(t *testing.T) *fixture {
	return newFixtureOn(t, teststore.New(t, teststore.Options{Tick: true}))
}

// newConcurrentFixture returns a fixture whose clock does not tick. Otherwise the readings of busy goroutines could use up
// the timeout of a request that is waiting for a CPU.
func newConcurrentFixture(t *testing.T) *fixture {
	return newFixtureOn(t, teststore.New(t, teststore.Options{}))
}

func newFixtureOn(t *testing.T, stores *teststore.Stores) *fixture {
	deps := system.Deps{Meta: stores.Records, Blob: blobtest.Checked(t, stores.Objects), Profile: system.Profile{PayloadTTL: true}}
	return &fixture{System: testsys.New(stores, deps), targetBytes: 60_000}
}

// newIndexedFixture returns a fixture in which the leader visits only what the activity index names.
func newIndexedFixture(t *testing.T, profile system.Profile) *fixture {
	stores := teststore.New(t, teststore.Options{Tick: true})
	return &fixture{System: testsys.New(stores, system.Deps{Profile: profile}), targetBytes: 60_000, paidCalls: profile.SaveCompactorCalls}
}

// leaderOf returns a function that runs a new leader's maintenance, which tells the given compactor of the topics that it visits.
func (f *fixture) leaderOf(s *compact.Service) func() {
	deps := f.Maintenance.Deps
	deps.Compact = s
	leader := maintenance.New(deps)
	return func() {
		f.T.Helper()
		f.Must(leader.Run(f.T.Context(), maintenance.Options{CheckInterval: 30 * time.Second}))
	}
}

// withMeter counts the store calls of a process.
func withMeter(m *meter.Meter) testsys.Option {
	return func(d *system.Deps) { d.Meta, d.Blob = m.Meta(d.Meta), m.Blob(d.Blob) }
}

func withClock(clock queue.Clock) testsys.Option {
	return func(d *system.Deps) { d.Clock = clock }
}

// newTopic creates a topic and returns its map.
func (f *fixture) newTopic(name string, cfg topics.Config) *catalog.Map {
	f.T.Helper()
	f.CreateTopic(name, cfg)
	return f.Topic(name)
}

func (f *fixture) compactor(m meta.Store, b blob.Store) *compact.Service {
	return f.tunedCompactor(m, b, compact.Tuning{TargetBytes: f.targetBytes})
}

// shortTuned returns a compactor whose age and grace period are one minute.
func (f *fixture) shortTuned() *compact.Service {
	return f.tunedCompactor(f.Records, f.Objects, compact.Tuning{TargetBytes: f.targetBytes, Age: time.Minute, Grace: time.Minute})
}

func (f *fixture) tunedCompactor(m meta.Store, b blob.Store, tuning compact.Tuning) *compact.Service {
	return compact.New(compact.Deps{
		Meta: m, Blob: blobtest.Checked(f.T, b), Lease: lease.New(m, f.IDs, f.Now), IDs: f.IDs, Clock: f.Now,
		Logger:        slog.New(slog.DiscardHandler),
		Log:           segment.New(segment.Deps{Meta: m, Blob: b, IDs: f.IDs, Clock: f.Now, CacheBytes: 1 << 20}),
		NewFileWriter: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
		Tuning:        tuning, PaidCalls: f.paidCalls, LocalBodies: f.localBodies, Activity: f.Activity,
	})
}

// fill sends requests of all sizes, with keys, headers and TTLs. Some are stored inline, and some in one object for
// several segments. Each request advances the clock a little.
func (f *fixture) fill(topic string, calls, first int) {
	f.T.Helper()
	for i := range calls {
		n := i + first
		var msgs []produce.Message
		for j := range n%4 + 1 {
			msg := produce.Message{Key: fmt.Appendf(nil, "k%d", (n+j)%16), Body: fmt.Appendf(nil, "%s %d/%d", topic, n, j)}
			if n%3 == 0 {
				msg.Headers = map[string]string{"n": fmt.Sprint(n)}
			}
			if n%5 == 0 {
				msg.TTL = 1000 * time.Hour
			}
			if n%8 == 7 { // an object
				msg.Body = append(msg.Body, bytes.Repeat([]byte{'x'}, 2200)...)
			}
			msgs = append(msgs, msg)
		}
		f.holdClock(func() { f.Send(topic, msgs...) })
		f.advanceBetweenRequests(200 * time.Millisecond)
	}
}

// holdClock runs requests that must finish within a timeout or a lease. advanceBetweenRequests waits for them.
func (f *fixture) holdClock(requests func()) {
	f.clockHolds.RLock()
	defer f.clockHolds.RUnlock()
	requests()
}

// advanceBetweenRequests is Advance for concurrent goroutines. A plain Advance could move the clock past the timeout of a
// request whose goroutine is merely waiting for a CPU.
func (f *fixture) advanceBetweenRequests(d time.Duration) {
	f.clockHolds.Lock()
	defer f.clockHolds.Unlock()
	f.Advance(d)
}

// scheduleMerge puts a work record for each open segment of a topic.
func (f *fixture) scheduleMerge(topic string) {
	f.T.Helper()
	m := f.Topic(topic)
	for _, seg := range m.Open {
		work := &record.Work{Due: f.Millis(), Segment: seg.ID, Topic: f.Catalog.TopicOf(seg.ID)}
		f.PutRecord(work)
	}
}

// run runs a new compactor once.
func (f *fixture) run() compact.Report {
	f.T.Helper()
	got, err := f.compactor(f.Records, f.Objects).Run(f.T.Context())
	f.Must(err)
	return got
}

// collectAll runs a compactor over several grace periods, until all work is done.
func (f *fixture) collectAll() {
	f.T.Helper()
	f.Must(f.collectWith(f.compactor(f.Records, f.Objects)))
}

// recoverAll is collectAll as the recovery from the faults of plan.
func (f *fixture) recoverAll(plan *fault.Plan, faults ...fault.Fault) {
	f.T.Helper()
	f.Must(plan.Recover(func(plan *fault.Plan) error { return f.collectWith(f.compactor(f.Faulty(plan))) }, faults...))
}

func (f *fixture) collectWith(s *compact.Service) error {
	for range 4 {
		if _, err := s.Run(f.T.Context()); err != nil {
			return err
		}
		f.Advance(queue.GracePeriod + time.Minute)
	}
	_, err := s.Run(f.T.Context())
	return err
}

// takeOver runs a new compactor until the lease of the one that failed under plan has expired. It crashes after each write.
func (f *fixture) takeOver(plan *fault.Plan) {
	f.T.Helper()
	f.Must(plan.Recover(func(plan *fault.Plan) error {
		next := f.compactor(f.Faulty(plan))
		for range 3 {
			f.Advance(3 * time.Minute)
			if _, err := next.Run(f.T.Context()); err != nil {
				return err
			}
		}
		return nil
	}, fault.CrashAfter))
}

// readMessage is everything that a reader learns about a message.
type readMessage struct {
	key, body, headers        string
	created, visible, expires queue.Millis
	slot                      queue.Slot
}

// read returns every message of a topic, as a reader without caches sees it.
func (f *fixture) read(topic string) map[queue.MessageID]readMessage {
	f.T.Helper()
	return f.readWith(f.NewProcess(), topic)
}

func (f *fixture) readWith(sys *testsys.Process, topic string) map[queue.MessageID]readMessage {
	f.T.Helper()
	out := make(map[queue.MessageID]readMessage)
	m, err := sys.Catalog.Open(f.T.Context(), topic)
	f.Must(err)
	segments, err := m.List(f.T.Context(), "", 0, false) // includes those that a fork inherits
	f.Must(err)
	for _, seg := range segments {
		for off := queue.Offset(0); ; {
			got, err := sys.LogRead.Records(f.T.Context(), logread.RecordsRequest{Topic: topic, Segment: seg.ID, Offset: off, Limit: 1000})
			if err != nil {
				f.T.Fatal(err)
			}
			for _, d := range got.Deliveries {
				f.decode(d, out)
			}
			if got.Next == off {
				break
			}
			off = got.Next
		}
	}
	return out
}

func (f *fixture) decode(d logview.Delivery, out map[queue.MessageID]readMessage) {
	f.T.Helper()
	id := queue.MessageID{Segment: d.Segment, Offset: d.Offset}
	if d.Ref.Kind == record.RefPayload {
		out[id] = readMessage{
			string(d.Ref.Key), string(d.Data), string(d.Ref.Headers), d.Ref.Created, d.Ref.VisibleAt(), d.Ref.MinExpires, d.Ref.Slot,
		}
		return
	}
	rd, err := batch.Open(d.Data)
	f.Must(err)
	f.Must(rd.Seek(int(d.First), d.Count))
	var rec batch.Record
	for rd.Next(&rec) {
		headers := rec.Headers.Merge(batch.Headers(d.Ref.Headers).Map())
		out[id] = readMessage{
			string(rec.Key), string(rec.Body), string(headers), d.Ref.Created.Add(rec.CreatedDelta), d.Ref.VisibleAt(),
			segment.ExpiryOf(d.Ref, &rec), rec.Slot,
		}
		id.Offset++
	}
	f.Must(rd.Err())
}

func (f *fixture) wantMessages(what string, got, want map[queue.MessageID]readMessage) {
	f.T.Helper()
	if maps.Equal(got, want) {
		return
	}
	for id, w := range want {
		if g, ok := got[id]; !ok || g != w {
			f.T.Errorf("%s: message %s is %+v (found: %t), want %+v", what, id, g, ok, w)
			break
		}
	}
	f.T.Errorf("%s: %d messages, want %d", what, len(got), len(want))
}

// countStored returns the number of objects and payload records.
func (f *fixture) countStored() int {
	f.T.Helper()
	n := len(f.ObjectKeys())
	for _, item := range f.Records.All() {
		if item.Record.Kind() == meta.KindPayload {
			n++
		}
	}
	return n
}

func (f *fixture) firstSegment(topic string) queue.SegmentID {
	f.T.Helper()
	m, err := f.Catalog.Open(f.T.Context(), topic)
	f.Must(err)
	return m.Open[0].ID
}

// rollAll rolls the tails of the topics' open segments, however short they are.
func (f *fixture) rollAll(names ...string) {
	f.T.Helper()
	log := segment.New(segment.Deps{Meta: f.Records, Blob: f.Objects, IDs: f.IDs, Clock: f.Now})
	for _, name := range names {
		m, err := f.Catalog.Open(f.T.Context(), name)
		f.Must(err)
		for _, seg := range m.Open {
			head, err := log.Head(f.T.Context(), seg.ID)
			if err == nil {
				err = log.Roll(f.T.Context(), head)
			}
			if err != nil {
				f.T.Fatal(err)
			}
		}
	}
}

// upload puts an object as a client does, and returns its key.
func (f *fixture) upload(topic, body string) string {
	f.T.Helper()
	expected := blob.Expected{Size: int64(len(body))}
	up, err := f.Produce.Uploads(f.T.Context(), topic, []blob.Expected{expected})
	f.Must(err)
	f.Must(f.Objects.Put(f.T.Context(), up[0].Object, strings.NewReader(body), expected))
	return up[0].Object
}

func (f *fixture) submit(topic string, objects ...string) error {
	f.T.Helper()
	req := produce.ReferencesRequest{Topic: topic}
	for _, o := range objects {
		req.References = append(req.References, produce.Reference{Object: o, Key: []byte("k")})
	}
	got, err := f.Produce.References(f.T.Context(), req)
	if err != nil {
		return err
	}
	for _, run := range got.Runs {
		if run.Err != nil {
			return run.Err
		}
	}
	return nil
}

// deadLetter claims n messages of the subscription "sub" and dead-letters them.
func (f *fixture) deadLetter(sys *testsys.Process, topic string, n int) {
	f.T.Helper()
	claimed, err := sys.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: topic, Subscription: "sub", MaxMessages: n})
	f.Must(err)
	for _, d := range claimed.Deliveries {
		receipt := []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)}}
		errs, err := sys.Consume.Release(f.T.Context(), topic, "sub", receipt, consume.ReleaseOptions{DeadLetter: true})
		for _, e := range append(errs, err) {
			if e != nil {
				f.T.Fatal(e)
			}
		}
	}
}

// stallingStore calls meanwhile before the first write that has an op named match.
type stallingStore struct {
	meta.Store
	match     string
	once      sync.Once
	meanwhile func()
	// stalled is set once that has happened.
	stalled bool
}

func (s *stallingStore) wait(ops ...meta.Op) {
	for _, op := range ops {
		if op.Name() == s.match {
			s.once.Do(func() { s.stalled = true; s.meanwhile() })
		}
	}
}

func (s *stallingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.wait(op)
	return s.Store.Apply(ctx, op)
}

func (s *stallingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.wait(ops...)
	return s.Store.Transact(ctx, ops)
}

func (f *fixture) sweep() int {
	f.T.Helper()
	n, err := f.compactor(f.Records, f.Objects).Sweep(f.T.Context())
	f.Must(err)
	return n
}

func large(n int) []produce.Message { return sized(n, 9000) }

func sized(n, size int) (out []produce.Message) {
	for i := range n {
		out = append(out, produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: bytes.Repeat([]byte{'y'}, size)})
	}
	return out
}
