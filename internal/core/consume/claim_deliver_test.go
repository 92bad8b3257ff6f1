package consume_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestUnreadableMessagesAreRetriedAndDeadLettered(t *testing.T) {
	flip := func(i int) func([]byte) ([]byte, error) {
		return func(b []byte) ([]byte, error) {
			b = slices.Clone(b)
			b[len(b)-i] ^= 1
			return b, nil
		}
	}
	large := strings.Repeat("x", 300<<10)
	for _, tc := range []struct {
		name   string
		recs   []consumetest.Message
		damage func([]byte) ([]byte, error)
		want   []queue.Offset // the readable offsets of the batch, which starts at 2
	}{
		{name: "object is gone", recs: consumetest.Bodies("a", "b", "c"), damage: consumetest.Gone, want: nil},
		{
			name: "index is damaged",
			recs: consumetest.Bodies("a", "b", "c"),
			damage: func(b []byte) ([]byte, error) {
				b = slices.Clone(b)
				b[batch.HeaderSize] ^= 1
				return b, nil
			},
			want: nil,
		},
		{name: "a body is damaged", recs: consumetest.Bodies("a", "b", "c"), damage: flip(2), want: []queue.Offset{2, 4}},
		{name: "the last body is damaged", recs: consumetest.Bodies("a", "b", "c"), damage: flip(1), want: []queue.Offset{2, 3}},
		{
			name: "all bodies are damaged",
			recs: consumetest.Bodies("a", "b"),
			damage: func(b []byte) ([]byte, error) {
				b = slices.Clone(b)
				b[len(b)-1] ^= 1
				b[len(b)-2] ^= 1
				return b, nil
			},
			want: nil,
		},
		{
			name:   "object is cut off",
			recs:   consumetest.Bodies("a", "b", "c"),
			damage: func(b []byte) ([]byte, error) { return b[:len(b)-1], nil },
			want:   nil,
		},
		{
			name: "a body in a large batch is damaged",
			recs: consumetest.Bodies(large, large, large, large, "z"),
			damage: func(b []byte) ([]byte, error) {
				b = slices.Clone(b)
				if b[len(b)-1] == 'z' {
					b[len(b)-1] ^= 1
				}
				return b, nil
			},
			want: []queue.Offset{2, 3, 4, 5},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f, damage := consumetest.NewWithDamage(t)
			dead := f.CreateTopic("dead", 1, nil)
			m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxDeliveries, s.DeadLetterTopic = 3, "dead" })
			seg := m.Open[0]
			f.Add(seg, false, consumetest.Bodies("before", "before")...)
			f.Add(seg, true, tc.recs...)
			last := f.Add(seg, false, consumetest.Bodies("after")...)
			damage[f.ObjectOf(seg, 2)] = tc.damage
			got := f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 100})
			consumetest.WantOffsets(t, "claim", got, append(append([]queue.Offset{0, 1}, tc.want...), last)...)
			f.Ack("a", got)
			teststore.WantOps(t, "poll right afterwards", f.Count(func() { f.Claim("a", 100) }), "get cursor 1, get head 1")
			bad := len(tc.recs) - len(tc.want)
			if st, err := f.Backlog().Status(t.Context(), "a", "sub"); err != nil || st.Unreadable != uint64(bad) || st.Delayed != uint64(bad) {
				t.Errorf("status = %+v, %v; want %d unreadable", st, err, bad)
			}
			for range 10 {
				f.Advance(time.Minute)
				consumetest.WantOffsets(t, "later", f.Claim("a", 100))
			}
			h, err := f.Log.Head(t.Context(), dead.Open[0].ID)
			if err != nil {
				t.Fatal(err)
			}
			if int(h.Next) != bad {
				t.Errorf("%d dead letters, want %d", h.Next, bad)
			}
			if reason, _ := batch.Headers(h.Tail[0].Headers).Get(queue.HeaderDeadReason); reason != "payload_unreadable" {
				t.Errorf("reason = %q, want payload_unreadable", reason)
			}
			if cur := f.Cursor(m, seg); cur.Committed != last+1 {
				t.Errorf("cursor = %+v, want Committed = %d", cur, last+1)
			}
		})
	}
}

func TestObjectStoreOutageDoesNotCountAsADelivery(t *testing.T) {
	f, damage := consumetest.NewWithDamage(t)
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	f.Add(seg, true, consumetest.Numbered(3)...)
	down := func([]byte) ([]byte, error) {
		return nil, &queue.Error{Op: "get object", Kind: queue.KindUnavailable}
	}
	object := f.ObjectOf(seg, 0)
	damage[object] = down
	_, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
	teststore.WantCode(t, err, queue.CodeUnavailable)
	f.Add(seg, false, consumetest.Numbered(1)...)
	consumetest.WantOffsets(t, "what can be read", f.Claim("a", 10), 3)
	delete(damage, object)
	got := f.Claim("a", 10)
	consumetest.WantOffsets(t, "once it is back", got, 0, 1, 2)
	if got[0].Attempt != 1 {
		t.Errorf("attempt = %d, want 1, because no consumer saw the earlier deliveries", got[0].Attempt)
	}
}

func TestDeliverByReference(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	f.AddPayload(seg, "a payload")
	f.Add(seg, true, consumetest.Numbered(3)...)
	f.Add(seg, false, consumetest.Numbered(2)...)
	got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 100, ByReference: true})
	if err != nil {
		t.Fatal(err)
	}
	ds := got.Deliveries
	if len(ds) != 3 {
		t.Fatalf("got %d deliveries, want 3", len(ds))
	}
	slices.SortFunc(ds, func(a, b logview.Delivery) int { return int(a.Offset) - int(b.Offset) })
	for i, want := range []struct{ url, index, data bool }{
		{url: true, index: false, data: false},
		{url: true, index: true, data: false},
		{url: false, index: false, data: true},
	} {
		d := &ds[i]
		if (d.Presigned != nil) != want.url || (d.Index != nil) != want.index || (d.Data != nil) != want.data {
			t.Errorf("delivery %d: url %v, index %d bytes, data %d bytes; want %+v", i, d.Presigned, len(d.Index), len(d.Data), want)
		}
		if want.url && (!strings.Contains(d.Presigned.URL, d.Ref.Object) || d.PresignedExpires != f.Millis().Add(queue.PresignTTL)) {
			t.Errorf("delivery %d: got %+v until %v, want its object's URL for PresignTTL", i, d.Presigned, d.PresignedExpires)
		}
	}
	if idx, err := batch.OpenIndex(ds[1].Index); err != nil || idx.Count() != 3 {
		t.Errorf("got error %v, want an index of 3 records", err)
	}
}

func TestLargePayloadGoesByReference(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	ref := record.Ref{
		Kind: record.RefPayload, ID: record.RefID(f.IDs.Nonce()), Object: "uploads/x", Len: 1 << 30, Count: 1, Bytes: 1 << 30, Created: f.Millis(),
	}
	if _, err := f.Log.Append(t.Context(), segment.Commit{Segment: seg, At: f.Millis(), Refs: []record.Ref{ref}}); err != nil {
		t.Fatal(err)
	}
	got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
	if err != nil {
		t.Fatal(err)
	}
	if len(got.Deliveries) != 1 || got.Deliveries[0].Presigned == nil {
		t.Errorf("got %+v, want one delivery by reference", got)
	}
}

// cancelingStore cancels a context at the first call that matches at. A write takes effect if applied is set.
type cancelingStore struct {
	meta.Store
	at      string
	applied bool
	cancel  context.CancelFunc
}

func (l *cancelingStore) cancelAt(name string) bool {
	if l.cancel == nil || name != l.at {
		return false
	}
	l.cancel()
	l.cancel = nil
	return true
}

func (l *cancelingStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	what := strings.TrimSuffix(key.SK, "0")
	if strings.HasPrefix(key.PK, "p/") {
		what = "payload"
	}
	if l.cancelAt(what) {
		return meta.Item{}, meta.Canceled(ctx, "get record")
	}
	return l.Store.Get(ctx, key)
}

func (l *cancelingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if !l.cancelAt(op.Name()) {
		return l.Store.Apply(ctx, op)
	}
	if l.applied {
		if _, err := l.Store.Apply(context.WithoutCancel(ctx), op); err != nil {
			return meta.Result{}, err
		}
	}
	return meta.Result{}, &queue.Error{Op: op.Name(), Kind: queue.KindOutcomeUnknown, Err: ctx.Err()}
}

// No delivery is counted either.
func TestCanceledClaimLeavesNothingClaimed(t *testing.T) {
	for _, tc := range []struct {
		at      string
		applied bool
	}{
		{at: "cursor", applied: false},
		{at: "head", applied: false},
		{at: "take", applied: false},
		{at: "take", applied: true},
		{at: "payload", applied: false},
	} {
		t.Run(tc.at, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			l := &cancelingStore{Store: f.Meta, at: tc.at, applied: tc.applied}
			f.Service = consume.New(f.DepsOn(l, f.Blob))
			m := f.CreateTopic("a", 1, nil)
			f.Add(m.Open[0], false, consumetest.Numbered(2)...)
			f.Add(m.Open[0], true, consumetest.Numbered(2)...)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			l.cancel = cancel
			_, err := f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub"})
			teststore.WantCode(t, err, queue.CodeCanceled)
			got := f.Claim("a", 10)
			consumetest.WantOffsets(t, "after it", got, 0, 1, 2, 3)
			for _, g := range got {
				if g.Attempt != 1 {
					t.Errorf("attempt of message %d = %d, want 1", g.Offset, g.Attempt)
				}
			}
		})
	}
}

func TestClaimReadsABatchOnceForAllItsRuns(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], true, consumetest.Numbered(20)...)
	got := f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 20, ByReference: true})
	for i := 0; i < len(got); i += 2 {
		f.Release("a", got[i:i+1], consume.ReleaseOptions{})
	}
	f.Restart()
	s := f.Count(func() { consumetest.WantOffsets(t, "claim", f.Claim("a", 20), 0, 2, 4, 6, 8, 10, 12, 14, 16, 18) })
	teststore.WantOps(t, "claim", s, "get cursor 1, get head 1, get object 1, take 1")
}

// The object store fails for some messages of a claim. Later messages of their keys must wait, other keys continue,
// and no delivery is counted.
func TestKeysWaitForUnavailableObjects(t *testing.T) {
	for name, c := range map[string]struct {
		// objects are single messages in unreadable objects. Each is followed by one of the readable batches.
		objects, batches []string
		during, after    string
	}{
		"one object": {objects: []string{"a1"}, batches: []string{"a2 c1"}, during: "c1", after: "a1 a2"},
		"two keys": {
			objects: []string{"a1", "b1"},
			batches: []string{"a2 b0 c1", "b2 c2"},
			during:  "b0 c1 c2",
			after:   "a1 a2 b1 b2",
		},
		"twice the same key":  {objects: []string{"a1", "a3"}, batches: []string{"a2 c1", "a4"}, during: "c1", after: "a1 a2 a3 a4"},
		"no key, so no order": {objects: []string{"-1"}, batches: []string{"-2 c1"}, during: "-2 c1", after: "-1"},
	} {
		t.Run(name, func(t *testing.T) {
			f, damage := consumetest.NewWithDamage(t)
			_, seg := f.CreateOrdered(nil)
			for i, body := range c.objects {
				addPayloadKeyed(f, seg, body, false)
				f.AddKeys(seg, false, c.batches[i])
			}
			uploads, err := f.Objects.List(t.Context(), blob.PrefixUploads, "", 10)
			if err != nil {
				t.Fatal(err)
			}
			for _, object := range uploads.Objects {
				damage[object.Key] = func([]byte) ([]byte, error) {
					return nil, &queue.Error{Op: "get object", Kind: queue.KindUnavailable}
				}
			}
			f.Ack("a", f.WantClaim("during the outage", 10, c.during))
			clear(damage)
			for _, m := range f.WantClaim("after the outage", 10, c.after) {
				if m.Attempt != 1 {
					t.Errorf("%s is at attempt %d, want 1", m.Body, m.Attempt)
				}
			}
		})
	}
}

// A claim reserves memory once, for all bodies of its response. If that fails, its messages are claimable at once and
// the delivery does not count.
func TestFailedMemoryReservationRevertsTheClaim(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 2, nil)
	const size = 2 << 20 // too large to be cached or read as a whole
	for _, seg := range m.Open {
		f.Add(seg, true, consumetest.Message{Body: strings.Repeat("x", size)})
	}
	full := errors.New("full")
	var asked []int64
	none := func(_ context.Context, n int64) error {
		asked = append(asked, n)
		return full
	}
	req := consume.ClaimRequest{Topic: "a", Subscription: "sub"}
	if _, err := f.Service.Claim(logview.WithReserve(t.Context(), none), req); !errors.Is(err, full) {
		t.Errorf("claim without memory: got %v, want the reservation's error", err)
	}
	if _, err := f.LogRead().Peek(logview.WithReserve(t.Context(), none), logread.PeekRequest{Topic: "a"}); !errors.Is(err, full) {
		t.Errorf("peek without memory: got %v, want the reservation's error", err)
	}
	if len(asked) != 2 || asked[0] != 2*size || asked[1] != size {
		t.Errorf("reserved %d bytes, want [%d %d]", asked, 2*size, size)
	}
	got := f.Claim("a", 10)
	if len(got) != 2 || got[0].Attempt != 1 || got[1].Attempt != 1 || len(got[0].Body) != size {
		t.Errorf("got %d messages, the first at attempt %d; want 2 at attempt 1", len(got), got[0].Attempt)
	}
}
