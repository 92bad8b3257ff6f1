package consume_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func pick(ms []consumetest.Received, list string) []consumetest.Received {
	var out []consumetest.Received
	for _, m := range ms {
		if slices.Contains(strings.Fields(list), m.Body) {
			out = append(out, m)
		}
	}
	return out
}

func TestBlockedKeyDoesNotBlockOthers(t *testing.T) {
	for _, object := range []bool{false, true} {
		t.Run(fmt.Sprintf("object %v", object), func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m, seg := f.CreateOrdered(nil)
			f.AddKeys(seg, object, "a1 b1 a2 c1 a3 b2 -1 -2")
			first := f.WantClaim("the first two", 2, "a1 b1")
			other := f.WantClaim("other keys continue", 10, "c1 -1 -2")
			if cur := f.Cursor(m, seg); len(cur.Retries) != 2 || cur.Next != 8 {
				t.Errorf("cursor = %+v, want 2 retries for the blocked messages and Next 8", cur)
			}
			f.WantClaim("all are held", 10, "")
			f.Ack("a", pick(first, "a1"))
			run := f.WantClaim("the rest of a together", 10, "a2 a3")
			f.Ack("a", run[:1])
			f.WantClaim("while its second is in flight", 10, "")
			f.Ack("a", first[1:])
			last := f.WantClaim("b's turn", 10, "b2")
			f.Ack("a", append(append(last, other...), run[1:]...))
			if cur := f.Cursor(m, seg); cur.Committed != 8 || cur.Entries() != 0 {
				t.Errorf("cursor = %+v, want everything done", cur)
			}
		})
	}
}

func TestKeyedResponseIsInOffsetOrder(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	for i := range 6 {
		f.AddKeys(seg, i%2 == 0, fmt.Sprintf("a%d b%d", i, i))
	}
	got := f.WantClaim("all", 100, "a0 b0 a1 b1 a2 b2 a3 b3 a4 b4 a5 b5")
	f.Release("a", pick(got, "a3 a1 b5"), consume.ReleaseOptions{})
	f.Ack("a", pick(got, "a0 a2 a4 a5 b0 b1 b2 b3 b4"))
	f.WantClaim("what was released", 100, "a1 a3 b5")
}

func TestKeyIsBlockedUntilItsEarlierMessageIsFinishedOrDue(t *testing.T) {
	for _, tc := range []struct {
		name string
		do   func(f *consumetest.Fixture, got []consumetest.Received)
		// wait is how long the key stays blocked, and then is what the next claim returns.
		wait time.Duration
		then string
	}{
		{name: "a claim that is held", do: func(*consumetest.Fixture, []consumetest.Received) {}, wait: 30 * time.Second, then: "a1 a2 a3"},
		{
			name: "a claim that was extended",
			do: func(f *consumetest.Fixture, got []consumetest.Received) {
				errs, err := f.Service.Extend(f.T.Context(), "a", "sub", consumetest.Receipts(got), time.Minute)
				f.WantNoErrors("extend", errs, err)
			},
			wait: time.Minute,
			then: "a1 a2 a3",
		},
		{
			name: "a release with delay",
			do: func(f *consumetest.Fixture, got []consumetest.Received) {
				f.Release("a", got, consume.ReleaseOptions{HasDelay: true, Delay: 7 * time.Second})
			},
			wait: 7 * time.Second,
			then: "a1 a2 a3",
		},
		{
			name: "a release of the first of a run",
			do: func(f *consumetest.Fixture, got []consumetest.Received) {
				f.Ack("a", got)
				run := f.WantClaim("the run", 10, "a2 a3")
				f.Release("a", run[:1], consume.ReleaseOptions{HasDelay: true, Delay: 7 * time.Second})
				f.Advance(10 * time.Second)
				f.WantClaim("while its second is in flight", 10, "")
				f.Advance(-10 * time.Second)
				f.Ack("a", run[1:])
			},
			wait: 7 * time.Second,
			then: "a2",
		},
		{
			name: "deliveries exhausted",
			do: func(f *consumetest.Fixture, got []consumetest.Received) {
				f.Release("a", got, consume.ReleaseOptions{HasDelay: true})
				f.Release("a", f.WantClaim("again", 1, "a1"), consume.ReleaseOptions{HasDelay: true, Delay: time.Hour})
			},
			wait: 0,
			then: "a2 a3",
		},
		{
			name: "a rejection",
			do: func(f *consumetest.Fixture, got []consumetest.Received) {
				f.Release("a", got, consume.ReleaseOptions{DeadLetter: true})
			},
			wait: 0,
			then: "a2 a3",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			f.CreateTopic("dead", 1, nil)
			_, seg := f.CreateOrdered(func(s *record.Subscription) { s.MaxDeliveries, s.DeadLetterTopic = 2, "dead" })
			f.AddKeys(seg, false, "a1 b1")
			f.AddKeys(seg, false, "a2 a3 c1")
			got := f.WantClaim("the first", 1, "a1")
			f.Ack("a", f.WantClaim("the others", 10, "b1 c1"))
			tc.do(f, got)
			if tc.wait > 0 {
				f.Advance(tc.wait - time.Millisecond)
				f.WantClaim("too early", 10, "")
				f.Advance(time.Millisecond)
			}
			f.WantClaim("then", 10, tc.then)
		})
	}
}

// Expired claims are split as without ordering, but later messages of their keys wait.
func TestKeyedExpiredClaimsAreSplit(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, false, "a1 a2 b1 c1")
	f.AddKeys(seg, false, "b2 d1 a3")
	f.WantClaim("a run", 4, "a1 a2 b1 c1")
	f.Advance(30 * time.Second)
	half := f.WantClaim("half of the run, and unblocked messages", 10, "a1 a2 d1 a3")
	f.WantClaim("the other half", 10, "b1 c1 b2")
	f.Advance(30 * time.Second)
	f.WantClaim("one of the first half", 1, "a1")
	errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(half[:1]))
	if err != nil {
		t.Fatal(err)
	}
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)
}

func TestExpiredAndTruncatedMessagesDoNotBlockTheirKey(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	key := func(body string, ttl time.Duration) batch.Record {
		return batch.Record{Slot: queue.Slot(seg.Range.Lo), Key: consumetest.KeyOf(body), Body: []byte(body), TTL: ttl}
	}
	f.AddRecords(seg, false, []batch.Record{key("a1", time.Minute), key("b1", time.Minute), key("a2", 0)})
	f.AddRecords(seg, false, []batch.Record{key("b2", 0), key("c1", 0)})
	got := f.WantClaim("two", 2, "a1 b1")
	f.Release("a", got, consume.ReleaseOptions{HasDelay: true, Delay: time.Hour})
	f.Ack("a", f.WantClaim("c", 10, "c1"))
	f.Advance(time.Minute)
	f.WantClaim("what expired while it was hidden", 10, "a2 b2")

	f = consumetest.New(t, consumetest.Options{})
	_, seg = f.CreateOrdered(nil)
	f.AddKeys(seg, false, "a1 a2 a3 a4")
	f.WantClaim("one", 1, "a1")
	f.Truncate(seg, 2)
	f.Advance(30 * time.Second)
	f.WantClaim("after a truncation", 10, "a3 a4")
}

// Once the keys in flight are cached, a claim costs the same as without ordering.
func TestKeyedStoreCalls(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	teststore.WantOps(t, "empty poll of a new subscription", f.Count(func() { f.Claim("a", 10) }), "get 1, get head 1")
	f.AddKeys(seg, false, "a1 b1 a2 c1")
	f.AddKeys(seg, false, "a3 d1")
	var got []consumetest.Received
	teststore.WantOps(t, "first claim", f.Count(func() { got = f.Claim("a", 2) }), "get 1, get head 1, get payload 1, take 1")
	teststore.WantOps(t, "claim past what is blocked", f.Count(func() { got = append(got, f.Claim("a", 1)...) }), "get cursor 1, get head 1, take 1")
	teststore.WantOps(t, "claim that reads the next batch", f.Count(func() { got = append(got, f.Claim("a", 2)...) }),
		"get cursor 1, get head 1, get payload 1, take 1")
	teststore.WantOps(t, "poll of what is all blocked", f.Count(func() { f.WantClaim("blocked", 10, "") }), "get cursor 1, get head 1")
	teststore.WantOps(t, "ack", f.Count(func() { f.Ack("a", got[:1]) }), "settle 1")
	f.Restart()
	teststore.WantOps(t, "a new process reads the keys in flight", f.Count(func() { f.WantClaim("a", 10, "a2 a3") }),
		"get cursor 1, get head 1, get payload 2, take 1")
	teststore.WantOps(t, "empty poll", f.Count(func() { f.Claim("a", 10) }), "get cursor 1, get head 1")
}

func TestHotKeyDoesNotBlockOthersOrFillTheCursor(t *testing.T) {
	const batches, each = 100, 1000
	f := consumetest.New(t, consumetest.Options{})
	m, seg := f.CreateOrdered(nil)
	recs := make([]batch.Record, each)
	for i := range batches {
		for j := range recs {
			body := fmt.Sprintf("hot%d", i*each+j)
			recs[j] = batch.Record{Slot: queue.Slot(seg.Range.Lo), Key: []byte("hot"), Body: []byte(body)}
		}
		if i%5 == 0 { // some others among the hot ones
			recs[each/2].Key, recs[each/2].Body = fmt.Appendf(nil, "cold%d", i), fmt.Appendf(nil, "cold%d", i)
		}
		f.AddRecords(seg, false, slices.Clone(recs))
	}
	hot := f.WantClaim("one of the hot", 1, "hot0")
	first := f.Count(func() { f.WantClaim("the first of the others", 2, "cold0 cold5") })
	if calls := first.Calls(); calls > 20 {
		t.Errorf("skipping 10,000 messages made %d store calls, want at most 20", calls)
	}
	for cold := 2; cold < batches/5; {
		got := f.Claim("a", 10)
		cold += len(got)
		if len(got) == 0 {
			t.Fatalf("got %d messages of other keys, want %d", cold, batches/5)
		}
	}
	f.WantClaim("nothing", 10, "")
	if poll := f.Count(func() { f.WantClaim("nothing", 10, "") }); poll.Calls() > 4 {
		t.Errorf("a poll that finds everything blocked made %d store calls, want at most 4", poll.Calls())
	}
	if cur := f.Cursor(m, seg); cur.EstimatedSize() > 4000 {
		t.Errorf("the cursor has %d bytes, want at most 4000", cur.EstimatedSize())
	}
	for i := 1; i < 10; i++ {
		f.Ack("a", hot)
		hot = f.Claim("a", 1)
		if len(hot) != 1 {
			t.Fatalf("hot message %d was not delivered after the ack of the previous one", i)
		}
	}
	f.Ack("a", hot)
	if got := f.Claim("a", 5000); len(got) < 4000 {
		t.Errorf("got a run of %d messages, want at least 4000", len(got))
	}
	if cur := f.Cursor(m, seg); cur.Entries() > 20 {
		t.Errorf("the cursor has %d entries, want at most 20", cur.Entries())
	}
}

// Each message is a separate batch. One scan reads a bounded number of them, and the next continues from there.
func TestKeyedScanIsBoundedAndResumes(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	for i := range 1500 {
		f.AddKeys(seg, false, fmt.Sprintf("hot%d", i))
	}
	f.AddKeys(seg, false, "cold1")
	hot := f.WantClaim("the first", 1, "hot0")
	first := f.Count(func() { f.WantClaim("too far", 10, "") })
	if calls := first.Calls(); calls < 1024 || calls > 1200 {
		t.Errorf("one scan made %d store calls, want 1024 to 1200", calls)
	}
	f.WantClaim("the next", 10, "cold1")
	f.WantClaim("nothing", 10, "")
	teststore.WantOps(t, "all is known", f.Count(func() { f.WantClaim("nothing", 10, "") }), "get cursor 1, get head 1")
	f.Ack("a", hot)
	f.WantClaim("the hot one's turn", 1, "hot1")
}

func TestInterleavedHotKeyDoesNotBlockOthers_Slow(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, seg := f.CreateOrdered(nil)
	for i := range 3 {
		var recs []batch.Record
		for j := range 1000 {
			for _, body := range []string{"hot0", fmt.Sprintf("cold%d", i*1000+j)} {
				recs = append(recs, batch.Record{Slot: queue.Slot(seg.Range.Lo), Key: []byte(body), Body: []byte(body)})
			}
		}
		f.AddRecords(seg, false, recs)
	}
	hot := f.Claim("a", 1)
	cold := 0
	for {
		got := f.Claim("a", 500)
		if len(got) == 0 {
			break
		}
		cold += len(got)
		f.Ack("a", got)
	}
	if cur := f.Cursor(m, seg); cold != 3000 || cur.EstimatedSize() > 50_000 {
		t.Errorf("got %d messages of other keys and a cursor of %d bytes, want 3000 and at most 50,000", cold, cur.EstimatedSize())
	}
	f.Ack("a", hot)
	total := 1 + cold
	for range 40 {
		got := f.Claim("a", 1000)
		total += len(got)
		if len(got) > 0 {
			f.Ack("a", got)
		}
	}
	if total != 6000 {
		t.Errorf("got %d messages, want 6000", total)
	}
}

func TestKeyedLimits(t *testing.T) {
	t.Run("messages in flight", func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{})
		_, seg := f.CreateOrdered(func(s *record.Subscription) { s.MaxInFlight = 2 })
		f.AddKeys(seg, false, "a1 b1 a2 c1")
		got := f.WantClaim("up to the limit", 10, "a1 b1")
		_, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		teststore.WantCode(t, err, queue.CodeTooManyInFlight)
		f.Ack("a", pick(got, "b1"))
		f.WantClaim("after an ack", 10, "c1")
		f.Advance(time.Minute)
		f.WantClaim("expired claims are in flight already", 10, "a1 c1")
	})
	t.Run("bytes", func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{})
		_, seg := f.CreateOrdered(nil)
		f.AddKeys(seg, false, "a1111111 b1111111 c1111111")
		f.AddKeys(seg, true, "a2222222 d1111111")
		claim := func(n int64, want string) {
			t.Helper()
			got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxBytes: n})
			if have := consumetest.InOrder(t, got.Deliveries); err != nil || have != want {
				t.Fatalf("%d bytes: claimed %q, %v; want %q", n, have, err, want)
			}
		}
		claim(1, "a1111111")
		claim(16, "b1111111 c1111111")
		claim(100, "d1111111")
	})
	t.Run("by reference", func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{})
		_, seg := f.CreateOrdered(nil)
		f.AddKeys(seg, true, "a1 b1 a2 c1")
		f.WantClaim("the first", 1, "a1")
		got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", ByReference: true})
		if err != nil {
			t.Fatal(err)
		}
		consumetest.WantOffsets(t, "by reference", consumetest.Messages(t, got.Deliveries), 1, 3)
	})
}

// The keys in a lost object are unknown, so its messages block nothing on their way to the dead-letter topic. The key
// of a damaged body is known, so that key waits, even within one response.
func TestUnreadableMessageBlocksItsKeyOnlyIfTheKeyIsKnown(t *testing.T) {
	t.Run("index", func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{})
		dead := f.CreateTopic("dead", 1, nil)
		_, seg := f.CreateOrdered(func(s *record.Subscription) { s.MaxDeliveries, s.DeadLetterTopic = 2, "dead" })
		f.AddKeys(seg, true, "a1 a2")
		f.AddKeys(seg, false, "a3")
		f.DeleteFirstObject(seg)
		f.WantClaim("the readable message", 10, "a3")
		for range 8 {
			f.Advance(time.Minute)
			f.Claim("a", 10)
		}
		if h, err := f.Log.Head(t.Context(), dead.Open[0].ID); err != nil || h.Next < 2 {
			t.Errorf("the dead-letter topic has %d messages, %v; want at least 2", h.Next, err)
		}
	})
	t.Run("body", func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{})
		_, seg := f.CreateOrdered(nil)
		f.AddKeys(seg, false, "b1")
		addPayloadKeyed(f, seg, "a1", true)
		f.AddKeys(seg, false, "a2 c1")
		f.WantClaim("what does not wait for it", 10, "b1 c1")
		f.Advance(time.Minute)
		if got := f.Claim("a", 10); len(got) != 1 || got[0].Body != "b1" {
			t.Errorf("got %v, want only b1", got)
		}
	})
}

// addPayloadKeyed appends one keyed message whose body is a separate object. If damaged is set, its checksum is wrong.
func addPayloadKeyed(f *consumetest.Fixture, seg *record.Segment, body string, damaged bool) {
	f.T.Helper()
	key, err := f.Objects.Create(f.T.Context(), blob.PrefixUploads, []byte(body))
	if err != nil {
		f.T.Fatal(err)
	}
	sum := blob.CRC32C([]byte(body))
	if damaged {
		sum++
	}
	f.AddRef(seg, record.Ref{
		Kind: record.RefPayload, ID: record.RefID(f.IDs.Nonce()), Object: key, Len: int64(len(body)), Count: 1,
		Bytes: int64(len(body)), Created: f.Millis(), Slot: queue.Slot(seg.Range.Lo), Key: consumetest.KeyOf(body), CRC: sum, HasCRC: true,
	})
}

// missingOnce is an object store whose first read finds nothing, as after a compactor has moved a batch.
type missingOnce struct {
	blob.Store
	read atomic.Bool
}

func (s *missingOnce) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	if !s.read.Swap(true) {
		return consumetest.Gone(nil)
	}
	return s.Store.Get(ctx, key, span, dst)
}

func TestKeysStayOrderedIfTheSearchForAMovedBatchFails(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, true, "a1 a2")
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "query", Nth: 1, Fault: fault.FailBefore})
	f.Service = consume.New(f.DepsOn(fault.Meta(f.Meta, plan), &missingOnce{Store: f.Blob}))

	got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1})
	if !queue.Is(err, queue.KindUnavailable) {
		t.Fatalf("claimed %d messages with error %v, want the store's error", len(got.Deliveries), err)
	}
	f.WantClaim("after the failure", 1, "a1")
	f.WantClaim("while the key is in flight", 1, "")
}

// delayedGets takes 10 ms for each read of an object.
type delayedGets struct{ blob.Store }

func (s delayedGets) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	time.Sleep(10 * time.Millisecond)
	return s.Store.Get(ctx, key, span, dst)
}

// A process keeps the keys of a batch for longer than the batch, whose index has the sizes.
func TestIndexesOfAKeysBacklogAreReadInParallel(t *testing.T) {
	const batches, size = 18, 50_000
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		f.Deps.Log = segment.New(segment.Deps{Meta: f.Meta, Blob: delayedGets{f.Blob}, IDs: f.IDs, Clock: f.Now, CacheBytes: 9 * size})
		f.Service = consume.New(f.Deps)
		_, seg := f.CreateOrdered(nil)
		f.AddKeys(seg, false, "a0")
		first := f.WantClaim("the first", 1, "a0")
		for i := range 2 * batches { // the later half displaces the earlier from the cache
			key := []byte{"ac"[i/batches]}
			f.AddRecords(seg, true, []batch.Record{{Key: key, Body: key}, {Key: []byte("b"), Body: make([]byte, size)}})
			f.Ack("a", f.Claim("a", 2))
		}
		f.Ack("a", first)

		began := time.Now()
		wantCount(t, "the backlog", f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: batches, MaxBytes: size / 2}), batches)
		// Four rounds read 3, 7, 7 and 1 indexes. Up to three more read the bodies, which the cache has lost meanwhile.
		if took := time.Since(began); took > 70*time.Millisecond {
			t.Errorf("the claim took %v, want at most seven rounds of reads", took)
		}
	})
}
