package consume_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestFirstDelivery outlasts expiry, release and the move to leaves, where it is asked for.
func TestFirstDelivery(t *testing.T) {
	for _, keep := range []bool{true, false} {
		e, m := configured(t, record.SubscriptionConfig{KeepFirstDelivery: keep})
		e.deps.MaxCursorBytes = 100
		e.add(m.Open[0], false, numbered(40)...)
		first, again := make(map[queue.Offset]queue.Millis), 0
		for range 30 {
			e.pass(7 * time.Second)
			e.fresh()
			got, err := e.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 4})
			e.noErrors("claim", nil, err)
			for _, d := range got.Deliveries {
				for _, off := range span(d.Offset, d.Offset+queue.Offset(d.Count)) {
					if d.Attempt > 1 {
						again++
					} else if keep {
						first[off] = e.clock()
					}
					if d.FirstDelivered != first[off] {
						t.Fatalf("delivery %d of %d says %d, want %d", d.Attempt, off, d.FirstDelivered, first[off])
					}
				}
			}
			e.release("a", messages(t, got.Deliveries)[:1], consume.ReleaseOptions{})
		}
		if again < 40 || e.cursor(m, m.Open[0]).Leaves.End == 0 {
			t.Errorf("%d redeliveries, or no leaves", again)
		}
	}
}

func TestStayVisible(t *testing.T) {
	for kind, config := range fairKinds() {
		config.NoIsolation = true
		e, m := configured(t, config)
		e.send(m, "a1 a2 a3 a4")
		var got []msg
		for attempt := range uint32(3) {
			got = e.claimWith(consume.ClaimRequest{Topic: "a", StayVisible: true})
			if wantOffsets(t, kind, got, 0, 1, 2, 3); got[0].attempt != attempt+1 {
				t.Errorf("%s: attempt %d, want %d", kind, got[0].attempt, attempt+1)
			}
		}
		e.ack("a", got)
		e.wantClaim(kind, 10, "")

		e.send(m, "b1")
		e.flood(m, "a", 50) // so that one call makes several updates
		if got = e.claimWith(consume.ClaimRequest{Topic: "a", StayVisible: true}); len(pick(got, "b1")) != 1 {
			t.Errorf("%s: got %v", kind, offsets(got))
		}
	}
}

// TestManyKeysInFlight: claims of several keys each leave the first record. With SPILLWAY_GROWTH it goes up to the limit.
func TestManyKeysInFlight(t *testing.T) {
	messages, each := 1040, 2
	var o options
	if os.Getenv("SPILLWAY_GROWTH") != "" {
		messages, each = queue.MaxMaxInFlight, 10
		records, err := boltmeta.Open(t.TempDir()+"/meta.db", boltmeta.Options{}) // memmeta is slow with so many in one partition
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = records.Close() })
		o.records = records
	}
	e := newEnv(t, o)
	m, _ := e.keyed(func(s *record.Subscription) { s.Fair, s.KeepFirstDelivery, s.MaxInFlight = true, true, messages })
	var held [][]msg
	for n := 0; n < messages; n += each {
		recs := make([]batch.Record, each)
		for i := range recs {
			recs[i].Key = fmt.Append(nil, n+i, "k")
		}
		e.addRecords(m.Open[0], false, recs)
		if held = append(held, e.claim("a", each)); len(held[n/each]) != each {
			t.Fatalf("%d came with %d in flight", len(held[n/each]), n)
		}
	}
	if n := len(e.cursor(m, m.Open[0]).Claims); n > 501 {
		t.Errorf("the first record has %d claims", n)
	}
	e.ack("a", held[1])
	e.send(m, "0k1")
	e.wantClaim("its key is in flight", 10, "")
	e.ack("a", held[0])
	e.wantClaim("its key is done", 10, "0k1")
}

// TestLargeRedeliveriesLeaveRoom: one that is too large for their share of the bytes keeps no new message waiting.
func TestLargeRedeliveriesLeaveRoom(t *testing.T) {
	for _, config := range []record.SubscriptionConfig{{}, {Fair: true}, {Ordering: record.OrderingKey}} {
		e, m := configured(t, config)
		for range 3 {
			e.add(m.Open[0], false, rec{body: string(make([]byte, 600))})
		}
		e.release("a", e.claim("a", 3), consume.ReleaseOptions{})
		e.add(m.Open[0], false, numbered(2)...)
		got := e.claimWith(consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 10, MaxBytes: 1000})
		wantOffsets(t, fmt.Sprintf("%+v", config), got, 0, 3, 4)
	}
}
