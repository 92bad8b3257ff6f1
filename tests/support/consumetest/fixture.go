// Package consumetest is the fixture for the tests of consume and of the packages that share its cursors: backlog,
// logread, move and reroute.
//
// Invariant: messages and topics are set up on the bare stores, so faults and counts apply only to the services.
//
// Pitfall: topics exist only in a fake registry, and many helpers assume the topic "a" and the subscription "sub". Use
// testsys for a test that needs the real topics service.
package consumetest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// Fixture is a consume.Service on the shared test stores. Tests write heads, segments and subscriptions directly and
// find topics in a fake registry, so that they control every offset, and every counted store call is the service's own.
type Fixture struct {
	*teststore.Stores
	// Bare is the metadata store without faults or counts. It is Stores.Records unless Options.Records replaces that.
	Bare meta.Store
	// Log appends the test's messages, on the bare stores.
	Log      *segment.Log
	Hub      *notify.Hub
	Delay    *promoter
	Registry *registry
	Deps     consume.Deps
	Service  *consume.Service
	// PayloadAge, unless 0, is the retention age after which the inline payloads of later appends expire.
	PayloadAge time.Duration
}

// Options configure a Fixture.
type Options struct {
	// Plan injects faults into the service's store calls.
	Plan *fault.Plan
	// RealTime and Stream are as in teststore.Options.
	RealTime bool
	Stream   byte
	// Change modifies the service's dependencies.
	Change func(*consume.Deps)
	// Records, unless nil, replaces the metadata store in memory.
	Records meta.Store
}

// New returns a fixture without topics.
func New(t *testing.T, o Options) *Fixture {
	t.Helper()
	stores := teststore.New(t, teststore.Options{RealTime: o.RealTime, Stream: o.Stream})
	f := &Fixture{
		Stores: stores, Bare: stores.Records, Hub: notify.NewHub(), Delay: &promoter{},
		Registry: &registry{Maps: make(map[string]*catalog.Map)},
	}
	if o.Records != nil {
		f.Bare, f.Meta = o.Records, f.Meter.Meta(o.Records)
	}
	if o.Plan != nil {
		f.Meta, f.Blob = f.Faulty(o.Plan)
	}
	f.Log = f.newLog(f.Bare, f.Objects)
	f.Deps = f.DepsOn(f.Meta, f.Blob)
	if o.Change != nil {
		o.Change(&f.Deps)
	}
	f.Service = consume.New(f.Deps)
	return f
}

// InBubble runs test in a synctest bubble, with a fixture that uses the bubble's clock.
func InBubble(t *testing.T, test func(t *testing.T, f *Fixture)) {
	faketime.Test(t, func(t *testing.T) { test(t, New(t, Options{RealTime: true})) })
}

// InTurn returns a context for the nth of up to 999 concurrent consumers in a bubble. Consumers that are woken together
// continue one at a time, in the order of their numbers, because each first sleeps until its own nanosecond of the next
// microsecond. Call keylock.Yield before a consumer's first request.
func InTurn(ctx context.Context, n int) context.Context {
	return keylock.WithYield(ctx, func() {
		turn := time.Now().Truncate(time.Microsecond).Add(time.Microsecond + time.Duration(n+1))
		time.Sleep(time.Until(turn))
	})
}

func (f *Fixture) newLog(records meta.Store, objects blob.Store) *segment.Log {
	return segment.New(segment.Deps{Meta: records, Blob: objects, IDs: f.IDs, Clock: f.Now})
}

// DepsOn returns the default dependencies of a new process on the given stores.
func (f *Fixture) DepsOn(records meta.Store, objects blob.Store) consume.Deps {
	records = meta.Observe(records, longpoll.Listener(f.Hub, f.Now))
	return consume.Deps{
		Meta: records, Log: f.newLog(records, objects), Presigner: teststore.Presigner{},
		Catalog: f.Registry, Repairer: f.Registry, Delay: f.Delay, Hub: f.Hub, IDs: f.IDs, Clock: f.Now,
	}
}

// Restart replaces the service by that of a new process, with f.Deps and empty caches.
func (f *Fixture) Restart() {
	f.Deps.Log = f.DepsOn(f.Meta, f.Blob).Log
	f.Service = consume.New(f.Deps)
}

// UseBareProcess replaces the service by that of a new process whose store calls neither fail nor are counted.
func (f *Fixture) UseBareProcess() { f.Service = consume.New(f.DepsOn(f.Bare, f.Objects)) }

// promoter is a fake consume.Promoter. It promotes nothing unless OnPromote is set.
type promoter struct {
	Calls     atomic.Int64
	OnPromote func(now queue.Millis) (int, queue.Millis, error)
}

func (p *promoter) Promote(_ context.Context, _ *catalog.Map, now queue.Millis, _ int) (int, queue.Millis, error) {
	p.Calls.Add(1)
	if p.OnPromote == nil {
		return 0, 0, nil
	}
	return p.OnPromote(now)
}

// registry is a fake consume.Catalog and consume.Repairer that makes no store calls.
type registry struct {
	Mu   sync.Mutex
	Maps map[string]*catalog.Map
	// Reloads counts the reloads. OnReload, unless nil, runs before each and may change Maps.
	Reloads  int
	OnReload func()
	// ReloadErr, unless nil, makes reloads fail.
	ReloadErr error
	// Rebalances counts the calls of RequestRebalance and ReportThrottling.
	Rebalances atomic.Int64
}

func (*registry) RepairCursors(context.Context, *catalog.Map, *record.Subscription, *record.Segment) (record.RepairResult, error) {
	return record.RepairResult{}, errors.ErrUnsupported
}

func (*registry) FinishSeek(context.Context, *catalog.Map, *record.Subscription) (*record.Subscription, error) {
	return nil, errors.ErrUnsupported
}

func (*registry) UpdateAdvisory(context.Context, *catalog.Map, *record.Subscription, func(record.Advisory) (record.Advisory, error)) error {
	return errors.ErrUnsupported
}

func (r *registry) RequestRebalance(context.Context, *catalog.Map, bool) { r.Rebalances.Add(1) }

func (r *registry) ReportThrottling(context.Context, *catalog.Map, error) { r.Rebalances.Add(1) }

func (r *registry) Retained(context.Context, *catalog.Map) (*record.Retained, error) {
	return &record.Retained{Unread: map[string]uint64{"sub": 3}}, nil
}

func (r *registry) Open(ctx context.Context, name string) (*catalog.Map, error) {
	if err := ctx.Err(); err != nil {
		return nil, &queue.Error{Op: "open topic", Kind: queue.KindCanceled, Err: err}
	}
	r.Mu.Lock()
	defer r.Mu.Unlock()
	if m := r.Maps[name]; m != nil {
		return m, nil
	}
	return nil, &queue.Error{Op: "open topic", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeTopicNotFound}
}

func (r *registry) OpenID(ctx context.Context, name string, _ queue.TopicID) (*catalog.Map, error) {
	return r.Reload(ctx, name)
}

func (r *registry) Refresh(ctx context.Context, m *catalog.Map) (*catalog.Map, error) {
	return r.Reload(ctx, m.Name)
}

func (r *registry) DeadLetterTopic(ctx context.Context, _ *catalog.Map, sub *record.Subscription) (*catalog.Map, error) {
	return r.Open(ctx, sub.DeadLetterTopic)
}

func (r *registry) Reload(ctx context.Context, name string) (*catalog.Map, error) {
	r.Mu.Lock()
	r.Reloads++
	if r.OnReload != nil {
		r.OnReload()
	}
	reloadErr := r.ReloadErr
	r.Mu.Unlock()
	if reloadErr != nil {
		return nil, reloadErr
	}
	return r.Open(ctx, name)
}

func (r *registry) ReloadFor(ctx context.Context, name, _ string) (*catalog.Map, error) {
	return r.Reload(ctx, name)
}

// SkipAllAndEdit is not supported. tests/system/engine tests purges with the real topics service.
func (*registry) SkipAllAndEdit(context.Context, *catalog.Map, string, func(*record.SubscriptionConfig) error) error {
	return errors.ErrUnsupported
}

// SkipAllKeepingClaims is not supported either.
func (*registry) SkipAllKeepingClaims(context.Context, *catalog.Map, string, func(*record.SubscriptionConfig) error) error {
	return errors.ErrUnsupported
}

func (r *registry) Drop(name string) {
	r.Mu.Lock()
	defer r.Mu.Unlock()
	delete(r.Maps, name)
}

// CreateTopic creates a topic with n segments and a subscription "sub". change, unless nil, modifies their settings.
func (f *Fixture) CreateTopic(name string, n int, change func(*record.Topic, *record.Subscription)) *catalog.Map {
	f.T.Helper()
	m := &catalog.Map{Name: name, Topic: &record.Topic{ID: f.IDs.Topic(), State: record.TopicOpen}}
	for _, r := range queue.Tile(n) {
		seg := &record.Segment{Topic: m.ID(), ID: f.IDs.Segment(), Range: r, Epoch: 1}
		f.Put(&record.Head{Segment: seg.ID, Epoch: 1, Range: r})
		m.Segments = append(m.Segments, seg)
	}
	m.Open = m.Segments
	sub := &record.Subscription{
		Topic: m.ID(), Name: "sub", ID: f.IDs.Subscription(), SubscriptionConfig: topics.SubscriptionDefaults(),
	}
	if change != nil {
		change(m.Topic, sub)
	}
	m.Subscriptions = map[string]*record.Subscription{"sub": sub}
	f.Registry.Mu.Lock()
	defer f.Registry.Mu.Unlock()
	f.Registry.Maps[name] = m
	return m
}

// Put writes a record to the bare store.
func (f *Fixture) Put(r meta.Record) {
	f.T.Helper()
	if _, err := f.Bare.Apply(context.Background(), meta.Put{Record: r, Version: meta.NewVersion(f.IDs)}); err != nil {
		f.T.Fatal(err)
	}
}

// Message is a message to append.
type Message struct {
	Body string
	TTL  time.Duration
}

// Bodies returns a message for each body.
func Bodies(list ...string) []Message {
	out := make([]Message, len(list))
	for i, b := range list {
		out[i].Body = b
	}
	return out
}

// Numbered returns n messages with the bodies "m0", "m1" and so on.
func Numbered(n int) []Message {
	out := make([]Message, n)
	for i := range out {
		out[i].Body = fmt.Sprintf("m%d", i)
	}
	return out
}

// Add appends one batch to a segment. It is stored inline, unless it is large or object is set.
func (f *Fixture) Add(seg *record.Segment, object bool, recs ...Message) queue.Offset {
	f.T.Helper()
	list := make([]batch.Record, len(recs))
	for i, r := range recs {
		list[i] = batch.Record{Slot: queue.Slot(seg.Range.Lo), Body: []byte(r.Body), TTL: r.TTL}
	}
	return f.AddRecords(seg, object, list)
}

// AddRecords is like Add for records that may have keys and headers.
func (f *Fixture) AddRecords(seg *record.Segment, object bool, recs []batch.Record) queue.Offset {
	f.T.Helper()
	enc := batch.NewEncoder(batch.Options{})
	now := f.Millis()
	ref := record.Ref{Kind: record.RefBatch, ID: record.RefID(f.IDs.Nonce()), Count: uint32(len(recs)), Created: now}
	never := false
	for i := range recs {
		r := &recs[i]
		if err := enc.Add(r); err != nil {
			f.T.Fatal(err)
		}
		ref.Bytes += int64(len(r.Body))
		if r.TTL == 0 {
			never = true
			continue
		}
		at := now.Add(r.TTL)
		if ref.MinExpires == 0 || at < ref.MinExpires {
			ref.MinExpires = at
		}
		ref.MaxExpires = max(ref.MaxExpires, at)
	}
	if never {
		ref.MaxExpires = 0
	}
	data, err := enc.Finish(nil, ref.ID)
	if err != nil {
		f.T.Fatal(err)
	}
	h, err := batch.ParseHeader(data)
	if err != nil {
		f.T.Fatal(err)
	}
	ref.Len, ref.Prefix = int64(len(data)), uint32(h.PrefixLen())
	c := segment.Commit{Segment: seg, At: now}
	if object || len(data) > queue.InlinePayloadBytes {
		if ref.Object, err = f.Objects.Create(context.Background(), blob.PrefixBatches, data); err != nil {
			f.T.Fatal(err)
		}
	} else {
		ref.Inline, ref.Object = true, f.IDs.ID()
		if f.PayloadAge > 0 {
			ref.Object = record.ExpiringPayloadID(now, f.PayloadAge, f.IDs.ID())
		}
		c.Payload = &record.Payload{ID: ref.Object, Data: data}
	}
	c.Refs = []record.Ref{ref}
	done, err := f.Log.Append(context.Background(), c)
	if err != nil {
		f.T.Fatal(err)
	}
	return done.Offset
}

// AddPayload appends one message whose body is a separate object, and returns the object's key.
func (f *Fixture) AddPayload(seg *record.Segment, body string) string {
	f.T.Helper()
	key, err := f.Objects.Create(context.Background(), blob.PrefixUploads, []byte(body))
	if err != nil {
		f.T.Fatal(err)
	}
	headers, err := batch.MakeHeaders(map[string]string{"kind": "payload"})
	if err != nil {
		f.T.Fatal(err)
	}
	ref := record.Ref{
		Kind: record.RefPayload, ID: record.RefID(f.IDs.Nonce()), Object: key, Len: int64(len(body)), Count: 1,
		Bytes: int64(len(body)), Created: f.Millis(), Slot: queue.Slot(seg.Range.Lo), Headers: headers,
		CRC: blob.CRC32C([]byte(body)), HasCRC: true,
	}
	f.AddRef(seg, ref)
	return key
}

// Received is a message that was claimed or read.
type Received struct {
	Segment queue.SegmentID
	Offset  queue.Offset
	Body    string
	Attempt uint32
	Claim   queue.ClaimID
	Headers map[string]string
}

// Receipt returns the receipt for this message alone.
func (m Received) Receipt() queue.Receipt {
	return queue.Receipt{Segment: m.Segment, Claim: m.Claim, Lo: m.Offset, Hi: m.Offset + 1}
}

// Messages decodes deliveries, and returns their messages sorted by segment and offset.
func Messages(t teststore.TB, ds []logview.Delivery) []Received {
	t.Helper()
	var out []Received
	for i := range ds {
		d := &ds[i]
		msg := Received{Segment: d.Segment, Attempt: d.Attempt, Claim: d.Claim}
		if d.Ref.Kind == record.RefPayload {
			msg.Offset, msg.Body, msg.Headers = d.Offset, string(d.Data), batch.Headers(d.Ref.Headers).Map()
			out = append(out, msg)
			continue
		}
		var rd *batch.Reader
		if d.Presigned == nil {
			var err error
			if rd, err = batch.Open(d.Data); err != nil {
				t.Fatal(err)
			}
			if err := rd.Seek(int(d.First), d.Count); err != nil {
				t.Fatal(err)
			}
		}
		var rec batch.Record
		for j := range d.Count {
			msg.Offset = d.Offset + queue.Offset(j)
			if rd != nil {
				if !rd.Next(&rec) {
					t.Fatal(rd.Err())
				}
				msg.Body = string(rec.Body)
				msg.Headers = rec.Headers.Merge(batch.Headers(d.Ref.Headers).Map()).Map()
			}
			out = append(out, msg)
		}
	}
	slices.SortFunc(out, func(a, b Received) int {
		if a.Segment != b.Segment {
			return strings.Compare(string(a.Segment), string(b.Segment))
		}
		return int(a.Offset) - int(b.Offset)
	})
	return out
}

// Claim claims up to n messages for "sub".
func (f *Fixture) Claim(topic string, n int) []Received {
	f.T.Helper()
	return f.ClaimWith(consume.ClaimRequest{Topic: topic, Subscription: "sub", MaxMessages: n})
}

// ClaimWith makes a claim that must succeed. The subscription defaults to "sub".
func (f *Fixture) ClaimWith(req consume.ClaimRequest) []Received {
	f.T.Helper()
	if req.Subscription == "" {
		req.Subscription = "sub"
	}
	got, err := f.Service.Claim(context.Background(), req)
	if err != nil {
		f.T.Fatalf("claim: %v", err)
	}
	return Messages(f.T, got.Deliveries)
}

// Receipts returns a receipt for each message.
func Receipts(ms []Received) []queue.Receipt {
	out := make([]queue.Receipt, len(ms))
	for i := range ms {
		out[i] = ms[i].Receipt()
	}
	return out
}

// Ack acknowledges messages of "sub", which must succeed.
func (f *Fixture) Ack(topic string, ms []Received) {
	f.T.Helper()
	errs, err := f.Service.Ack(context.Background(), topic, "sub", Receipts(ms))
	f.WantNoErrors("ack", errs, err)
}

// Release releases messages of "sub", which must succeed.
func (f *Fixture) Release(topic string, ms []Received, how consume.ReleaseOptions) {
	f.T.Helper()
	errs, err := f.Service.Release(context.Background(), topic, "sub", Receipts(ms), how)
	f.WantNoErrors("release", errs, err)
}

// WantNoErrors fails the test if a request or one of its receipts has failed.
func (f *Fixture) WantNoErrors(what string, errs []error, err error) {
	f.T.Helper()
	if err != nil {
		f.T.Fatalf("%s: %v", what, err)
	}
	for i, err := range errs {
		if err != nil {
			f.T.Fatalf("%s: receipt %d: %v", what, i, err)
		}
	}
}

// Cursor reads the first record of the cursor of "sub". It returns nil if there is none.
func (f *Fixture) Cursor(m *catalog.Map, seg *record.Segment) *record.Cursor {
	f.T.Helper()
	cur, _, err := meta.Fetch[*record.Cursor](context.Background(), f.Bare, record.CursorKey(m.Subscriptions["sub"].ID, seg.ID))
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	if err != nil {
		f.T.Fatal(err)
	}
	return cur
}

// Offsets returns the offset of each message.
func Offsets(ms []Received) []queue.Offset {
	out := make([]queue.Offset, len(ms))
	for i := range ms {
		out[i] = ms[i].Offset
	}
	return out
}

// Span returns the offsets from lo up to, but not including, hi.
func Span(lo, hi queue.Offset) []queue.Offset {
	var out []queue.Offset
	for ; lo < hi; lo++ {
		out = append(out, lo)
	}
	return out
}

// WantOffsets checks the offsets of messages.
func WantOffsets(t teststore.TB, what string, ms []Received, want ...queue.Offset) {
	t.Helper()
	if got := Offsets(ms); !slices.Equal(got, want) {
		t.Fatalf("%s: got offsets %v, want %v", what, got, want)
	}
}

// AddRef appends a ref to a segment, without storing its bytes.
func (f *Fixture) AddRef(seg *record.Segment, ref record.Ref) {
	f.T.Helper()
	if _, err := f.Log.Append(context.Background(), segment.Commit{Segment: seg, At: f.Millis(), Refs: []record.Ref{ref}}); err != nil {
		f.T.Fatal(err)
	}
}

// LogRead returns the logread.Service of the current process.
func (f *Fixture) LogRead() *logread.Service {
	s := f.Service
	return logread.New(logread.Deps{
		History: history.New(s.Meta, primary.ID{}, nil),
		Log:     s.Log, Catalog: s.Catalog, Views: s.Views, Cursors: s.Cursors, Hub: s.Hub, Clock: s.Clock, Logger: s.Logger,
	})
}

// Backlog returns the backlog.Service of the current process.
func (f *Fixture) Backlog() *backlog.Service {
	s := f.Service
	return backlog.New(backlog.Deps{
		Meta: s.Meta, Catalog: f.Registry, Topics: f.Registry, Views: s.Views, Cursors: s.Cursors, Mover: s.Mover, Clock: s.Clock,
		Finished: s.Finished, FindFloods: s.FindFloods,
	})
}

// MessageStatus returns what the cursor of a topic's subscription "sub" says about a message.
func (f *Fixture) MessageStatus(topic string, id queue.MessageID) (backlog.PendingMessage, error) {
	m, sub, err := f.Service.Views.ReloadSubscription(f.T.Context(), topic, "sub")
	if err != nil {
		return backlog.PendingMessage{}, err
	}
	return f.Backlog().MessageStatusIn(f.T.Context(), m, sub, id)
}

// Reroute returns the reroute.Service of the current process.
func (f *Fixture) Reroute() *reroute.Service {
	s := f.Service
	return reroute.New(reroute.Deps{
		Meta: s.Meta, Log: s.Log, Views: s.Views, Cursors: s.Cursors, Mover: s.Mover, Clock: s.Clock,
		Finished: s.Finished,
	})
}
