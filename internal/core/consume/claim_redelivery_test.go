package consume_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// Every consumer that receives the poison message dies. All other messages get through, and the poison message ends up
// alone in the dead-letter topic.
func TestPoisonIsIsolated(t *testing.T) {
	const n, poison, deliveries = 40, 17, 5
	f := consumetest.New(t, consumetest.Options{})
	f.CreateTopic("dead", 1, nil)
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
		s.MaxDeliveries, s.DeadLetterTopic = deliveries, "dead"
	})
	seg := m.Open[0]
	f.Add(seg, false, consumetest.Numbered(n)...)
	acked := make(map[queue.Offset]bool)
	lastSize := n // the size of the poison message's last claim
	for range 200 {
		got := f.Claim("a", 100)
		for _, with := range byClaim(got) {
			i := slices.IndexFunc(with, func(g consumetest.Received) bool { return g.Offset == poison })
			if i < 0 {
				for _, g := range with {
					acked[g.Offset] = true
				}
				f.Ack("a", with)
				continue
			}
			switch attempt := with[i].Attempt; {
			case attempt == 2 && len(with) > lastSize/2:
				t.Errorf("second delivery: got %d of %d messages together, want at most half", len(with), lastSize)
			case attempt > 2 && len(with) > 1:
				t.Errorf("delivery %d: got %d messages together, want 1", attempt, len(with))
			}
			lastSize = len(with)
		}
		f.Advance(30 * time.Second)
	}
	if len(acked) != n-1 {
		t.Errorf("%d messages were acked, want %d", len(acked), n-1)
	}
	got := f.Claim("dead", 10)
	if len(got) != 1 || got[0].Body != "m17" {
		t.Fatalf("dead letters = %v, want only m17", got)
	}
	if cur := f.Cursor(m, seg); cur.Committed != n || len(cur.Claims)+len(cur.Retries) != 0 {
		t.Errorf("cursor = %+v, want Committed = %d, len(Claims)+len(Retries) = 0", cur, n)
	}
}

// byClaim groups messages by their claim.
func byClaim(ms []consumetest.Received) [][]consumetest.Received {
	var out [][]consumetest.Received
	index := make(map[queue.ClaimID]int)
	for _, m := range ms {
		i, ok := index[m.Claim]
		if !ok {
			i = len(out)
			index[m.Claim] = i
			out = append(out, nil)
		}
		out[i] = append(out[i], m)
	}
	return out
}

func TestExpiredRunComesBackInHalvesThenSingly(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(8)...)
	f.Claim("a", 8)
	f.Advance(30 * time.Second)
	first := f.Claim("a", 100)
	consumetest.WantOffsets(t, "second delivery, first piece", first, 0, 1, 2, 3)
	second := f.Claim("a", 100)
	consumetest.WantOffsets(t, "second delivery, second piece", second, 4, 5, 6, 7)
	consumetest.WantOffsets(t, "nothing more", f.Claim("a", 100))
	f.Advance(30 * time.Second)
	var seen []queue.Offset
	for range 8 {
		got := f.Claim("a", 100)
		if len(got) != 1 || got[0].Attempt != 3 {
			t.Fatalf("got %+v, want one message at attempt 3", got)
		}
		seen = append(seen, got[0].Offset)
	}
	slices.Sort(seen)
	if !slices.Equal(seen, consumetest.Span(0, 8)) {
		t.Errorf("third deliveries = %v, want offsets 0 to 7", seen)
	}
}

// A pass that finds a segment drained returns to the successors, which it has already claimed from.
func TestPiecesOfARunStayApartWhenAPassReturnsToASegment(t *testing.T) {
	for stream := range byte(8) { // a pass visits the segments in random order
		f := consumetest.New(t, consumetest.Options{Stream: stream})
		m, parent := f.CreateOrdered(func(s *record.Subscription) { s.Fair = true })
		f.Send(m, "a0")
		old := f.Claim("a", 1)
		m = publish(f, splitSegment(f, m, parent))
		f.Send(m, "b0 e0")
		if run := f.Claim("a", 2); len(byClaim(run)) != 1 || len(run) != 2 {
			t.Fatalf("first delivery: got %+v, want one claim of two messages", run)
		}
		f.Ack("a", old)
		f.Advance(time.Minute)
		for range 2 {
			if got := f.Claim("a", 100); len(got) != 1 {
				t.Fatalf("second delivery: got %+v, want one message", got)
			}
		}
	}
}

func TestSecondDeliveryIsAtMostHalfOfTheRun(t *testing.T) {
	for _, tc := range []struct {
		name string
		n    int
		max  int
		want []queue.Offset
	}{
		{name: "odd run", n: 5, max: 100, want: consumetest.Span(0, 2)},
		{name: "one message", n: 1, max: 100, want: consumetest.Span(0, 1)},
		{name: "two messages", n: 2, max: 100, want: consumetest.Span(0, 1)},
		{name: "fewer wanted than half", n: 10, max: 2, want: consumetest.Span(0, 2)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, nil)
			f.Add(m.Open[0], false, consumetest.Numbered(tc.n)...)
			f.Claim("a", tc.n)
			f.Advance(30 * time.Second)
			seen := f.Claim("a", tc.max)
			consumetest.WantOffsets(t, "first piece", seen, tc.want...)
			for range 10 {
				got := f.Claim("a", 100)
				if len(got) > max(1, tc.n/2) {
					t.Errorf("got %d of %d messages together, want at most half", len(got), tc.n)
				}
				seen = append(seen, got...)
			}
			if len(seen) != tc.n {
				t.Errorf("%d messages came back, want %d", len(seen), tc.n)
			}
		})
	}
}

func TestExpiryOfAPartKeepsTheLivePart(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(6)...)
	got := f.Claim("a", 6)
	errs, err := f.Service.Extend(context.Background(), "a", "sub", consumetest.Receipts(got[2:4]), time.Hour)
	f.WantNoErrors("extend", errs, err)
	f.Advance(30 * time.Second)
	again := append(f.Claim("a", 100), f.Claim("a", 100)...)
	slices.SortFunc(again, func(a, b consumetest.Received) int { return int(a.Offset) - int(b.Offset) })
	consumetest.WantOffsets(t, "expired parts", again, 0, 1, 4, 5)
	f.Ack("a", got[2:4])
	f.Ack("a", again)
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 6 {
		t.Errorf("cursor = %+v, want Committed = 6", cur)
	}
}

func TestReleaseAffectsOnlyTheReleasedMessages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(6)...)
	got := f.Claim("a", 6)
	f.Release("a", got[2:4], consume.ReleaseOptions{Reason: "bad"})
	again := f.Claim("a", 100)
	consumetest.WantOffsets(t, "released", again, 2, 3)
	if again[0].Attempt != 2 {
		t.Errorf("attempt = %d, want 2", again[0].Attempt)
	}
	f.Ack("a", append(again, got[0], got[1], got[4], got[5]))
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 6 {
		t.Errorf("cursor = %+v, want Committed = 6", cur)
	}
}

func TestRedeliveriesAndNewMessagesDoNotStarveEachOther(t *testing.T) {
	for _, n := range []int{1, 2, 5} {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(1000)...)
		f.Release("a", f.Claim("a", 400), consume.ReleaseOptions{})
		due, fresh := 0, 0
		for range 60 {
			got := f.Claim("a", n)
			if len(got) != n {
				t.Fatalf("claimed %d, want %d", len(got), n)
			}
			for _, g := range got {
				if g.Attempt > 1 {
					due++
				} else {
					fresh++
				}
			}
		}
		if due < 10*n || fresh < 10*n {
			t.Errorf("claims of %d: got %d redeliveries and %d new messages, want at least %d of each", n, due, fresh, 10*n)
		}
	}
}

func TestRedeliveriesAndNewMessagesUseEachOthersShare(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(20)...)
	got := f.Claim("a", 10)
	f.Release("a", got[:2], consume.ReleaseOptions{})
	consumetest.WantOffsets(t, "few due", f.Claim("a", 10), append([]queue.Offset{0, 1}, consumetest.Span(10, 18)...)...)
	f.Release("a", got[2:], consume.ReleaseOptions{})
	consumetest.WantOffsets(t, "few new", f.Claim("a", 10), append(consumetest.Span(2, 10), 18, 19)...)
}

// Messages that were released at about the same time come in offset order, except that those with more failures come
// later.
func TestRedeliveriesComeOldestFirst(t *testing.T) {
	for pause, want := range map[time.Duration][]queue.Offset{10 * time.Second: {4, 2, 0}, time.Second: {0, 2, 4}} {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(6)...)
		got := f.Claim("a", 6)
		for _, i := range []int{4, 2, 0} {
			f.Release("a", got[i:i+1], consume.ReleaseOptions{})
			f.Advance(pause)
		}
		for _, want := range want {
			consumetest.WantOffsets(t, "next, released every "+pause.String(), f.Claim("a", 1), want)
		}
	}
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(3)...)
	f.Release("a", f.Claim("a", 3), consume.ReleaseOptions{Uncounted: true})
	for _, want := range []queue.Offset{0, 1, 2, 0} {
		got := f.Claim("a", 1)
		consumetest.WantOffsets(t, "next, while each fails", got, want)
		f.Release("a", got, consume.ReleaseOptions{})
	}
}

// TestAckRacesWithExpiry checks the result of an ack after the claim has expired, with and without a new claim or a
// truncation in between.
func TestAckRacesWithExpiry(t *testing.T) {
	for _, tc := range []struct {
		name   string
		before func(f *consumetest.Fixture)
		lost   bool
	}{
		{name: "expired, not claimed again", before: func(*consumetest.Fixture) {}, lost: false},
		{name: "claimed again", before: func(f *consumetest.Fixture) { f.Claim("a", 10) }, lost: true},
		{name: "truncated while claimed", before: func(f *consumetest.Fixture) { f.Truncate(f.Registry.Maps["a"].Open[0], 1) }, lost: false},
		{
			name: "truncated and skipped",
			before: func(f *consumetest.Fixture) {
				f.Truncate(f.Registry.Maps["a"].Open[0], 1)
				f.Claim("a", 10)
			},
			lost: false,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, nil)
			f.Add(m.Open[0], false, consumetest.Numbered(1)...)
			got := f.Claim("a", 1)
			f.Advance(30 * time.Second)
			tc.before(f)
			errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(got))
			if err != nil {
				t.Fatal(err)
			}
			if tc.lost {
				teststore.WantCode(t, errs[0], queue.CodeClaimLost)
			} else if errs[0] != nil {
				t.Errorf("ack: %v", errs[0])
			}
		})
	}
}

// Every consumer that receives the poison message dies. The message comes back at once the first time, then after
// growing delays, and finally becomes a dead letter. All other messages get through.
func TestExpiredClaimsBackOff(t *testing.T) {
	const poison = 7
	steps := []time.Duration{time.Hour, 10 * time.Second, 5 * time.Minute}
	for _, tc := range []struct {
		name     string
		ordering record.Ordering
		n, most  int // messages in total, and per claim
		bytes    int // MaxCursorBytes
		backoff  []time.Duration
		want     []time.Duration // from each delivery of the poison message to the next
	}{
		{
			name:    "one at a time",
			n:       20,
			most:    1,
			backoff: steps,
			want:    []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute},
		},
		{
			name:    "a thousand at once",
			n:       1000,
			most:    1000,
			backoff: steps,
			want:    []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute},
		},
		{
			name:    "in leaves",
			n:       20,
			most:    1,
			bytes:   60,
			backoff: steps,
			want:    []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute},
		},
		{
			name:     "order by key",
			ordering: record.OrderingKey,
			n:        20,
			most:     1,
			backoff:  steps,
			want:     []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute},
		},
		{
			name:     "order by key, a thousand",
			ordering: record.OrderingKey,
			n:        1000,
			most:     1000,
			backoff:  steps,
			want:     []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute},
		},
		{
			name:     "order by key, in leaves",
			ordering: record.OrderingKey,
			n:        20,
			most:     1,
			bytes:    60,
			backoff:  steps,
			want:     []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute},
		},
		{name: "no backoff", n: 20, most: 1, want: []time.Duration{0, 0, 0, 0}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = tc.bytes }})
			f.CreateTopic("dead", 1, nil)
			m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
				s.MaxDeliveries, s.DeadLetterTopic, s.Ordering, s.Backoff = len(tc.want)+1, "dead", tc.ordering, tc.backoff
			})
			recs := make([]batch.Record, tc.n)
			for i := range recs {
				recs[i] = batch.Record{
					Slot: queue.Slot(m.Open[0].Range.Lo), Key: fmt.Appendf(nil, "k%d", i%10), Body: fmt.Appendf(nil, "m%d", i),
				}
			}
			f.AddRecords(m.Open[0], false, recs)
			acked := make(map[queue.Offset]int)
			var came []queue.Millis
			for end := f.Millis().Add(20 * time.Minute); f.Millis() < end; f.Advance(time.Second) {
				for got := f.Claim("a", tc.most); len(got) > 0; got = f.Claim("a", tc.most) {
					for _, with := range byClaim(got) {
						if slices.ContainsFunc(with, func(g consumetest.Received) bool { return g.Offset == poison }) {
							came = append(came, f.Millis())
							continue // the consumer is dead
						}
						for _, g := range with {
							acked[g.Offset]++
							if tc.ordering == record.OrderingKey && g.Offset%10 == poison && len(came) <= len(tc.want) {
								t.Fatalf("message %d was delivered before message %d of its key was done", g.Offset, poison)
							}
						}
						f.Ack("a", with)
					}
				}
			}
			var waits []time.Duration
			for i := range came[1:] {
				waits = append(waits, came[i+1].Sub(came[i])-30*time.Second)
			}
			if !slices.Equal(waits, tc.want) {
				t.Errorf("the poison message came back after %v, want %v", waits, tc.want)
			}
			if got := f.Claim("dead", 10); len(got) != 1 || got[0].Body != fmt.Sprintf("m%d", poison) {
				t.Errorf("dead letters = %v, want only the poison message", got)
			}
			if len(acked) != tc.n-1 {
				t.Errorf("acknowledged %d messages, want %d", len(acked), tc.n-1)
			}
		})
	}
}

func TestClaimThatBacksOffCanBeAckedAndFreesCapacity(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
		s.MaxInFlight, s.Backoff = 2, []time.Duration{time.Minute}
	})
	f.Add(m.Open[0], false, consumetest.Numbered(2)...)
	f.Claim("a", 1)
	f.Claim("a", 1)
	f.Advance(30 * time.Second)
	late := f.Claim("a", 2)
	f.Add(m.Open[0], false, consumetest.Numbered(4)...)
	f.Advance(30 * time.Second)
	status := func(ready, inFlight, delayed uint64) {
		t.Helper()
		st, err := f.Backlog().Status(t.Context(), "a", "sub")
		if err != nil || st.Ready != ready || st.InFlight != inFlight || st.Delayed != delayed {
			t.Errorf("status = %+v, %v; want %d ready, %d in flight, %d delayed", st, err, ready, inFlight, delayed)
		}
	}
	status(4, 0, 2)
	next := f.Claim("a", 6)
	consumetest.WantOffsets(t, "meanwhile", next, 2, 3)
	status(2, 2, 2)
	f.Ack("a", slices.Concat(late[:1], next))
	f.Advance(time.Minute)
	consumetest.WantOffsets(t, "after the backoff", f.Claim("a", 3), 1, 4)
}

// If the subscription records the time, it survives expiry, release and the move to leaves.
func TestFirstDeliveryTimeSurvivesRedeliveries(t *testing.T) {
	for _, keep := range []bool{true, false} {
		f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{KeepFirstDelivery: keep})
		f.Deps.MaxCursorBytes = 100
		f.Add(m.Open[0], false, consumetest.Numbered(40)...)
		first, again := make(map[queue.Offset]queue.Millis), 0
		for range 30 {
			f.Advance(7 * time.Second)
			f.Restart()
			got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 4})
			f.WantNoErrors("claim", nil, err)
			for _, d := range got.Deliveries {
				for _, off := range consumetest.Span(d.Offset, d.Offset+queue.Offset(d.Count)) {
					if d.Attempt > 1 {
						again++
					} else if keep {
						first[off] = f.Millis()
					}
					if d.FirstDelivered != first[off] {
						t.Fatalf("delivery %d of message %d: FirstDelivered = %d, want %d", d.Attempt, off, d.FirstDelivered, first[off])
					}
				}
			}
			f.Release("a", consumetest.Messages(t, got.Deliveries)[:1], consume.ReleaseOptions{})
		}
		if again < 40 || f.Cursor(m, m.Open[0]).Leaves.End == 0 {
			t.Errorf("got %d redeliveries, want at least 40 and a cursor with leaves", again)
		}
	}
}

func TestStayVisibleCountsDeliveriesWithoutHiding(t *testing.T) {
	for kind, config := range consumetest.FairKinds() {
		config.NoIsolation = true
		f, m := consumetest.NewWithConfig(t, config)
		f.Send(m, "a1 a2 a3 a4")
		var got []consumetest.Received
		for attempt := range uint32(3) {
			got = f.ClaimWith(consume.ClaimRequest{Topic: "a", StayVisible: true})
			consumetest.WantOffsets(t, kind, got, 0, 1, 2, 3)
			if got[0].Attempt != attempt+1 {
				t.Errorf("%s: attempt %d, want %d", kind, got[0].Attempt, attempt+1)
			}
		}
		f.Ack("a", got)
		f.WantClaim(kind, 10, "")

		f.Send(m, "b1")
		f.Flood(m, "a", 50) // so that one claim makes several updates
		got = f.ClaimWith(consume.ClaimRequest{Topic: "a", StayVisible: true})
		if len(pick(got, "b1")) != 1 {
			t.Errorf("%s: got %v, want b1 exactly once", kind, consumetest.Offsets(got))
		}
	}
}

// Claims with several keys each must move out of the first record. With SPILLWAY_GROWTH set, the test goes up to the
// in-flight limit.
func TestManyKeysInFlight_Slow(t *testing.T) {
	messages, each := 1040, 2
	var o consumetest.Options
	if os.Getenv("SPILLWAY_GROWTH") != "" {
		messages, each = queue.MaxMaxInFlight, 10
		records, err := boltmeta.Open(t.TempDir()+"/meta.db", boltmeta.Options{}) // memmeta is slow with a partition this large
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = records.Close() })
		o.Records = records
	}
	o.Change = func(d *consume.Deps) { d.MaxCursorBytes = 1000 } // a server's large first record would hold all claims of the short run
	f := consumetest.New(t, o)
	m, _ := f.CreateOrdered(func(s *record.Subscription) { s.Fair, s.KeepFirstDelivery, s.MaxInFlight = true, true, messages })
	var held [][]consumetest.Received
	for n := 0; n < messages; n += each {
		recs := make([]batch.Record, each)
		for i := range recs {
			recs[i].Key = fmt.Append(nil, n+i, "k")
		}
		f.AddRecords(m.Open[0], false, recs)
		held = append(held, f.Claim("a", each))
		if len(held[n/each]) != each {
			t.Fatalf("got %d messages with %d in flight, want %d", len(held[n/each]), n, each)
		}
	}
	if n := len(f.Cursor(m, m.Open[0]).Claims); n > 501 {
		t.Errorf("the first record has %d claims, want at most 501", n)
	}
	f.Ack("a", held[1])
	f.Send(m, "0k1")
	f.WantClaim("its key is in flight", 10, "")
	f.Ack("a", held[0])
	f.WantClaim("its key is done", 10, "0k1")
}

// A redelivery that is too large for the redeliveries' share of the bytes must not keep new messages waiting.
func TestLargeRedeliveriesDoNotBlockNewMessages(t *testing.T) {
	for _, config := range []record.SubscriptionConfig{{}, {Fair: true}, {Ordering: record.OrderingKey}} {
		f, m := consumetest.NewWithConfig(t, config)
		for range 3 {
			f.Add(m.Open[0], false, consumetest.Message{Body: string(make([]byte, 600))})
		}
		f.Release("a", f.Claim("a", 3), consume.ReleaseOptions{})
		f.Add(m.Open[0], false, consumetest.Numbered(2)...)
		got := f.ClaimWith(consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 10, MaxBytes: 1000})
		consumetest.WantOffsets(t, fmt.Sprintf("%+v", config), got, 0, 3, 4)
	}
}

// A claim that is far behind reads a page instead of the head, and must not take the page's end for that of the new messages.
func TestNewMessagesKeepTheirShareAtTheEndOfAPage(t *testing.T) {
	const retries, fresh, limit = 300, 140, 14
	for name, retryBatch := range map[string]int{"retries in the first record": retries, "retries in leaves": 1} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, nil)
			f.Add(m.Open[0], false, slices.Repeat(consumetest.Bodies("retry"), retries)...)
			var held []consumetest.Received
			for len(held) < retries {
				held = append(held, f.Claim("a", retryBatch)...)
			}
			f.Release("a", held[:retries/2], consume.ReleaseOptions{HasDelay: true}) // the oldest claims are those in leaves
			for range fresh {
				f.Add(m.Open[0], false, consumetest.Bodies("new")...)
			}
			for i := range fresh / (limit / 2) {
				got := f.Claim("a", limit)
				f.Ack("a", got)
				got = slices.DeleteFunc(got, func(m consumetest.Received) bool { return m.Attempt > 1 })
				if len(got) != limit/2 {
					t.Fatalf("claim %d has %d new messages, want %d", i, len(got), limit/2)
				}
			}
		})
	}
}

func TestLastDeliveryIsMarked(t *testing.T) {
	for name, row := range map[string]struct{ expires, noIsolation, wantAlone bool }{
		"after an expired claim": {expires: true, wantAlone: true},
		"after a release":        {},
		"without isolation":      {expires: true, noIsolation: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			f.CreateTopic("dead", 1, nil)
			m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
				s.MaxDeliveries, s.DeadLetterTopic, s.NoIsolation = 3, "dead", row.noIsolation
			})
			f.Add(m.Open[0], false, consumetest.Numbered(1)...)
			claim := func(wantLast, wantAlone bool) []queue.Receipt {
				t.Helper()
				got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1})
				if err != nil || len(got.Deliveries) != 1 {
					t.Fatalf("got %d deliveries, %v, want 1", len(got.Deliveries), err)
				}
				if d := got.Deliveries[0]; d.LastAttempt != wantLast || d.RunAlone != wantAlone {
					t.Errorf("attempt %d: got LastAttempt %v and RunAlone %v, want %v and %v", d.Attempt, d.LastAttempt, d.RunAlone, wantLast, wantAlone)
				}
				return consumetest.Receipts(consumetest.Messages(t, got.Deliveries))
			}
			release := func(receipts []queue.Receipt, o consume.ReleaseOptions) {
				t.Helper()
				if errs, err := f.Service.Release(t.Context(), "a", "sub", receipts, o); err != nil || errs[0] != nil {
					t.Fatal(errs, err)
				}
			}
			claim(false, false)
			f.Advance(time.Hour)
			if second := claim(false, false); !row.expires {
				release(second, consume.ReleaseOptions{})
			}
			f.Advance(time.Hour)
			for range 3 { // the marks survive when a worker gives the message back
				release(claim(true, row.wantAlone), consume.ReleaseOptions{Uncounted: true, HasDelay: true})
			}
		})
	}
}
