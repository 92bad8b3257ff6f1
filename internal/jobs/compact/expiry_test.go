package compact_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const day = 24 * time.Hour

// payloads counts the payload records.
func (r *rig) payloads() (n int) {
	for _, item := range r.meta.All() {
		if item.Record.Kind() == meta.KindPayload {
			n++
		}
	}
	return n
}

// TestPayloadsAreLeftToExpire: where requests cost money, payload records that soon expire by themselves are not deleted once
// they are merged. Elsewhere, and if they would stay for long, they are.
func TestPayloadsAreLeftToExpire(t *testing.T) {
	for name, tc := range map[string]struct {
		paid bool
		age  time.Duration
		left bool
	}{
		"a week, paid": {true, 7 * day, true}, "a week": {false, 7 * day, false},
		"a quarter, paid": {true, 90 * day, false}, "for ever, paid": {true, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.paid = tc.paid
			r.create("one", topics.Config{MinSegments: 2, Retention: record.Retention{Age: tc.age}})
			r.fill("one", 200, 0)
			r.pass(queue.CompactAge + time.Minute)
			want := r.read("one")
			before := r.payloads()
			r.note("one")
			merged := r.run()
			r.settle()
			after := r.payloads()
			if left := after == before; merged.Refs < 100 || left != tc.left || after > before-50 && !left {
				t.Errorf("%d payload records before and %d after; merged %+v", before, after, merged)
			}
			r.same("after the merge", r.read("one"), want)
			r.audit()
			if tc.age == 0 {
				return
			}
			r.pass(tc.age)
			r.meta.Sweep(queue.MillisOf(r.clock()))
			if rest := r.payloads(); rest != 0 {
				t.Errorf("%d payload records are there for ever", rest)
			}
			r.audit()
		})
	}
}

// TestCostOfALife adds up what single messages of 1 KB cost in store requests, from their call until nothing is left of them, on
// a topic that keeps them for a week. It is less where payload records are left to expire: neither they nor what refers to them
// need a request any more.
func TestCostOfALife(t *testing.T) {
	const calls = 2048
	cost := func(paid bool) (all, compaction float64) {
		r := newRig(t)
		r.paid, r.target = paid, 1<<20
		use, compacted := meter.New(), meter.New()
		r.sys = r.system(use.Meta(r.meta), use.Blob(r.blob), r.clock)
		compactor := r.compactor(compacted.Meta(r.meta), compacted.Blob(r.blob))
		r.create("one", topics.Config{Retention: record.Retention{Age: 7 * day}})
		if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "one", "sub", topics.SubscriptionConfig{}, topics.Start{}); err != nil {
			t.Fatal(err)
		}
		for range calls {
			r.send("one", produce.Message{Body: bytes.Repeat([]byte{'x'}, 1000)})
		}
		for range calls / 64 {
			r.claimAndAck("one", 64)
		}
		for range 24 * 8 { // an hour at a time
			r.pass(time.Hour)
			if _, err := compactor.Run(t.Context()); err != nil {
				t.Fatal(err)
			}
			r.meta.Sweep(queue.MillisOf(r.clock()))
		}
		if payloads := r.payloads(); payloads+len(r.objects()) != 0 {
			t.Errorf("%d payload records and %d objects are left", payloads, len(r.objects()))
		}
		if got := compacted.Snapshot(); (got.Ops("delete payload") == 0) != paid {
			t.Errorf("paid %v: the compactor made\n%s", paid, got)
		}
		perMillion := func(m *meter.Meter) float64 { return m.Snapshot().Total().Cost(meter.USEast1()).Total / calls * 1e6 }
		return perMillion(use) + perMillion(compacted), perMillion(compacted)
	}
	deleted, compaction := cost(false)
	all, left := cost(true)
	t.Logf("a million messages cost $%.2f, of which compaction $%.2f; with deletes $%.2f and $%.2f", all, left, deleted, compaction)
	if all > 3.2 || left > compaction/2 {
		t.Error("that is too much")
	}
}

// claimAndAck has a subscription finish messages.
func (r *rig) claimAndAck(topic string, n int) {
	r.t.Helper()
	got, err := r.sys.Consume.Claim(r.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: "sub", MaxMessages: n})
	if err != nil {
		r.t.Fatal(err)
	}
	var receipts []queue.Receipt
	for _, d := range got.Deliveries {
		receipts = append(receipts, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
	}
	if _, err := r.sys.Consume.Ack(r.t.Context(), topic, "sub", receipts); err != nil {
		r.t.Fatal(err)
	}
}
