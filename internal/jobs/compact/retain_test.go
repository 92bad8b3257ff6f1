package compact_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// keeping is a config with a retention.
func keeping(r topics.Retention) topics.Config { return topics.Config{Retention: r} }

// hours runs the compactor every ten minutes.
func (r *rig) hours(n int) {
	r.t.Helper()
	for range 6 * n {
		r.pass(10 * time.Minute)
		r.run()
	}
}

func (r *rig) retained(topic string) *record.Retained {
	r.t.Helper()
	m, err := r.sys.Topics.Reload(r.t.Context(), topic)
	if err != nil {
		r.t.Fatal(err)
	}
	kept, err := r.sys.Topics.Retained(r.t.Context(), m)
	if err != nil {
		r.t.Fatal(err)
	}
	return kept
}

// subscribe makes a subscription that begins with the first message.
func (r *rig) subscribe(topic, name string) {
	r.t.Helper()
	if _, _, err := r.sys.Topics.CreateSubscription(r.t.Context(), topic, name, topics.SubscriptionConfig{}, topics.Start{}); err != nil {
		r.t.Fatal(err)
	}
}

// take acknowledges up to n messages, and gives how many there were.
func (r *rig) take(topic, name string, n int) (done int) {
	r.t.Helper()
	for done < n {
		got, err := r.sys.Consume.Claim(r.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: name, MaxMessages: n - done})
		if err != nil {
			r.t.Fatal(err)
		}
		if len(got.Deliveries) == 0 {
			return done
		}
		var receipts []queue.Receipt
		for _, d := range got.Deliveries {
			receipts = append(receipts, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
			done += d.Count
		}
		errs, err := r.sys.Consume.Ack(r.t.Context(), topic, name, receipts)
		for _, err := range append(errs, err) {
			if err != nil {
				r.t.Fatal(err)
			}
		}
	}
	return done
}

// TestRetainAge: messages go when they are too old, read or not, with their bytes, and what went is counted.
func TestRetainAge(t *testing.T) {
	r := newRig(t)
	r.create("one", keeping(topics.Retention{Age: 24 * time.Hour}))
	r.subscribe("one", "slow")
	r.fill("one", 300, 0)
	old := len(r.read("one"))
	r.take("one", "slow", 10)
	r.pass(12 * time.Hour)
	r.fill("one", 50, 1000)
	all := r.read("one")
	r.hours(11)
	r.same("before the first is too old", r.read("one"), all)
	r.hours(4)
	left := r.read("one")
	if len(left) != len(all)-old {
		t.Errorf("%d messages are left, want %d", len(left), len(all)-old)
	}
	kept := r.retained("one")
	if n := kept.Dropped[record.DropAge]; n.Messages != uint64(old) || n.Bytes == 0 || n.Last == 0 || len(kept.Dropped) != 1 {
		t.Errorf("dropped %+v, want %d messages by age", kept, old)
	}
	if want := uint64(old - 10); kept.Unread["slow"] != want {
		t.Errorf("unread %v, want %d", kept.Unread, want)
	}
	r.hours(24)
	if left = r.read("one"); len(left) != 0 {
		t.Errorf("%d messages are left of an idle topic", len(left))
	}
	r.meta.Sweep(queue.MillisOf(r.clock()))
	if n := r.stored(); n != 0 {
		t.Errorf("%d objects and payload records are left", n)
	}
	r.audit()
}

// TestRetainGrace: what was dropped stays for the grace period, because a URL may have been given out just before.
func TestRetainGrace(t *testing.T) {
	r := newRig(t)
	r.create("one", keeping(topics.Retention{Consumed: time.Hour}))
	r.subscribe("one", "sub")
	for range 2 * queue.RollRefs {
		r.send("one", produce.Message{Body: make([]byte, 10_000)})
	}
	r.take("one", "sub", 1000)
	for r.hours(1); len(r.retained("one").Dropped) == 0; {
		r.pass(time.Minute)
		r.run()
	}
	if got := r.run(); got.Deleted != 0 || len(r.objects()) != 2*queue.RollRefs {
		t.Errorf("a moment later %d objects are left: %+v", len(r.objects()), got)
	}
	r.hours(2)
	if n := len(r.objects()); n != 0 {
		t.Errorf("%d objects are left", n)
	}
}

// TestRetainBytes: the oldest messages of the whole topic go while it has too many bytes.
func TestRetainBytes(t *testing.T) {
	r := newRig(t)
	cfg := keeping(topics.Retention{Bytes: 1_000_000})
	cfg.MinSegments = 3
	r.create("one", cfg)
	for i := range 300 {
		r.send("one", produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: make([]byte, 10_000)})
		r.pass(time.Second)
	}
	r.hours(2)
	st, err := r.sys.Topics.Status(t.Context(), "one")
	if err != nil || st.Bytes != 1_000_000 || st.Messages != 100 {
		t.Errorf("%d messages of %d bytes are left: %v", st.Messages, st.Bytes, err)
	}
	for id, m := range r.read("one") {
		if m.created < queue.Millis(r.now.Load())-queue.Millis((2*time.Hour+102*time.Second)/time.Millisecond) {
			t.Errorf("%v of %v is left", id, m.created)
		}
	}
	r.audit()
}

// TestRetainBytesOfOneCall: of a call that is larger than the limit the last messages stay.
func TestRetainBytesOfOneCall(t *testing.T) {
	r := newRig(t)
	r.create("one", keeping(topics.Retention{Bytes: 1_000_000}))
	call := make([]produce.Message, 300)
	for i := range call {
		call[i] = produce.Message{Key: []byte("k"), Body: make([]byte, 10_000)}
	}
	for range 2 {
		r.send("one", call...)
		r.hours(2)
		if st, err := r.sys.Topics.Status(t.Context(), "one"); err != nil || st.Bytes != 1_000_000 || st.Messages != 100 || len(r.read("one")) != 100 {
			t.Errorf("%d messages of %d bytes are left: %v", st.Messages, st.Bytes, err)
		}
	}
	r.audit()
}

// TestRetainConsumed: only what all subscriptions have finished goes.
func TestRetainConsumed(t *testing.T) {
	r := newRig(t)
	r.create("one", keeping(topics.Retention{Consumed: time.Hour}))
	r.fill("one", 100, 0)
	all := r.read("one")
	r.hours(26)
	r.same("without subscriptions", r.read("one"), all)
	r.subscribe("one", "fast")
	r.subscribe("one", "slow")
	r.take("one", "fast", len(all))
	r.hours(26)
	r.same("while one has not finished any", r.read("one"), all)
	r.take("one", "slow", 100)
	r.hours(26)
	left := r.read("one")
	if n := len(all) - len(left); n > 100 || n < 90 {
		t.Errorf("%d messages are gone of 100 that all have finished", n)
	}
	rest := r.take("one", "slow", len(all))
	if rest != len(all)-100 {
		t.Errorf("the slow one got %d messages more, want %d", rest, len(all)-100)
	}
	r.hours(26)
	if left := r.read("one"); len(left) != 0 {
		t.Errorf("%d messages are left", len(left))
	}
	if kept := r.retained("one"); kept.Dropped[record.DropConsumed].Messages != uint64(len(all)) || len(kept.Unread) != 0 {
		t.Errorf("dropped %+v", kept)
	}
	r.audit()
}

// TestRetainUnfinished: no message is dropped as finished that a subscription still has: in flight, failed, in a leaf of its cursor,
// or left behind.
func TestRetainUnfinished(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		t.Run(string(ordering), func(t *testing.T) {
			r := newRig(t)
			r.create("one", keeping(topics.Retention{Consumed: time.Minute}))
			cfg := topics.SubscriptionConfig{Ordering: ordering, MaxInFlight: 10_000, VisibilityTimeout: time.Hour}
			if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "one", "sub", cfg, topics.Start{}); err != nil {
				t.Fatal(err)
			}
			for i := range 400 {
				r.send("one", produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: []byte("x")})
			}
			all, done, first := r.read("one"), make(map[queue.MessageID]bool), queue.MaxOffset
			for i := 0; i < 400; {
				got, err := r.sys.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: "sub", MaxMessages: 1})
				if err != nil || len(got.Deliveries) != 1 {
					t.Fatalf("claim %d: %+v, %v", i, got, err)
				}
				d := got.Deliveries[0]
				one := []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}}
				switch i++; {
				case i > 50 && i%7 == 0:
					_, err = r.sys.Consume.Release(t.Context(), "one", "sub", one, consume.ReleaseOptions{Delay: 5 * time.Hour, HasDelay: true})
					first = min(first, d.Offset)
				case i > 50 && i%11 == 0:
					first = min(first, d.Offset) // stays in flight
				default:
					_, err = r.sys.Consume.Ack(t.Context(), "one", "sub", one)
					done[queue.MessageID{Segment: d.Segment, Offset: d.Offset}] = true
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			r.pass(queue.CompactAge)
			for range 30 {
				r.pass(time.Minute)
				r.run()
			}
			left := r.read("one")
			for id := range all {
				if _, there := left[id]; !there && (!done[id] || id.Offset >= first) {
					t.Errorf("message %d is gone; the first unfinished one is %d", id.Offset, first)
				}
			}
			if len(left) == len(all) {
				t.Error("nothing is gone")
			}
		})
	}
}

// TestRetainCrash: a visit that stops at any store call is completed by the next one: nothing is lost that should stay, nothing is
// left of what should go, and all is counted once.
func TestRetainCrash(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newRig(t)
		cfg := keeping(topics.Retention{Age: time.Hour})
		cfg.MinSegments = 2
		r.create("one", cfg)
		r.subscribe("one", "slow")
		r.fill("one", 130, 0)
		old := r.read("one")
		r.pass(50 * time.Minute)
		r.fill("one", 3, 1000)
		want := r.read("one")
		maps.DeleteFunc(want, func(id queue.MessageID, _ seen) bool { _, is := old[id]; return is })
		r.pass(20 * time.Minute)
		_, _ = r.compactor(fault.Meta(r.meta, plan), fault.Blob(r.blob, plan)).Run(t.Context())
		plan.Heal()
		r.read("one") // no reader sees an error
		next := r.compactor(r.meta, r.blob)
		for range 3 { // the lease of the one that stopped has to end
			r.pass(3 * time.Minute)
			if _, err := next.Run(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		r.same("after the next visit", r.read("one"), want)
		kept := r.retained("one")
		if n := kept.Dropped[record.DropAge]; n.Messages != uint64(len(old)) || kept.Unread["slow"] != uint64(len(old)) {
			t.Errorf("dropped %+v, want %d messages", kept, len(old))
		}
		r.pass(3 * time.Hour)
		r.settle()
		r.meta.Sweep(queue.MillisOf(r.clock()))
		if n := r.stored(); n != 0 {
			t.Errorf("%d objects and payload records are left", n)
		}
		r.audit()
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// TestRetainCost: a run in which no topic is due is one query, however many there are, and a visit that finds nothing is a few
// reads and a transaction.
func TestRetainCost(t *testing.T) {
	r := newRig(t)
	for i := range 20 {
		r.create(fmt.Sprintf("t%d", i), keeping(topics.Retention{Age: 24 * time.Hour}))
	}
	r.send("t0", produce.Message{Body: []byte("x")})
	m := meter.New()
	s := r.compactor(m.Meta(r.meta), r.blob)
	calls := func() (n int64, of meter.Snapshot) {
		before := m.Snapshot()
		if _, err := s.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		of = m.Snapshot().Sub(before)
		return of.Calls(), of
	}
	if n, of := calls(); n != 1 {
		t.Errorf("an idle run takes %d calls\n%s", n, of)
	}
	r.pass(25*time.Hour + 2*time.Minute)
	// For each topic the topic, what was dropped, its heads, and a transaction; and to drop something the pages if there are any,
	// the lease, a transaction to raise the start, the pages again, a transaction to delete, and the lease.
	if n, of := calls(); n > 1+20*4+8 {
		t.Errorf("20 visits of which one drops a message take %d calls\n%s", n, of)
	}
	if n, of := calls(); n != 1 {
		t.Errorf("the next run takes %d calls\n%s", n, of)
	}
}
