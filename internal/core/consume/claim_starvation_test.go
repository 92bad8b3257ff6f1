package consume_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// Only the first message of a response may exceed max_bytes, and redeliveries are normally selected first.
func TestRedeliveriesAndLargeNewMessagesDoNotStarveEachOther(t *testing.T) {
	const maxBytes, batches = 2000, 100
	large := strings.Repeat("x", maxBytes)
	for _, inLeaves := range []bool{false, true} {
		for _, bodies := range [][]string{{large}, {large, "a", "b", "c"}} {
			t.Run(fmt.Sprintf("leaves %v, batches of %d", inLeaves, len(bodies)), func(t *testing.T) {
				f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 1000 }})
				m := f.CreateTopic("a", 1, nil)
				failing := 1
				if inLeaves {
					failing = 150
				}
				f.Add(m.Open[0], false, consumetest.Numbered(2*failing)...)
				for got := f.Claim("a", 2*failing); len(got) > 0; got = got[2:] {
					f.Release("a", got[:1], consume.ReleaseOptions{})
					f.Ack("a", got[1:2])
				}
				for range batches {
					f.Add(m.Open[0], true, consumetest.Bodies(bodies...)...)
				}

				withRedelivery, withLarge := 0, 0
				// Each kind has a chance of at least a quarter, so this many claims practically always suffice.
				for claims := 0; min(withRedelivery, withLarge) < 3; claims++ {
					if claims == batches {
						t.Fatalf("%d responses began with a redelivery, and %d with a large message", withRedelivery, withLarge)
					}
					f.Restart() // as on Lambda, no process remembers the previous claim
					got := f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 10, MaxBytes: maxBytes})
					if got[0].Body == large {
						withLarge++
						f.Ack("a", got)
					} else {
						withRedelivery++
						f.Release("a", got, consume.ReleaseOptions{})
					}
				}
				if hasLeaves := f.Cursor(m, m.Open[0]).Leaves.End > 0; hasLeaves != inLeaves {
					t.Errorf("the cursor has leaves: %v", hasLeaves)
				}
			})
		}
	}
}

// With ordering, messages are selected by offset, and the large one need be neither new nor the next.
func TestFailingKeyDoesNotStarveALargeMessage(t *testing.T) {
	for _, fifo := range []bool{false, true} {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { orderByKey(s) })
		large := strings.Repeat("x", 3000)
		for _, r := range [][2]string{{"a", "poison"}, {"a", "blocked"}, {"b", large}} {
			f.AddRecords(m.Open[0], true, []batch.Record{{Key: []byte(r[0]), Body: []byte(r[1])}})
		}
		for claims, deliveries := 0, 0; deliveries < 3; claims++ {
			if claims == 100 {
				t.Fatalf("FIFO %v: the large message had %d deliveries", fifo, deliveries)
			}
			got := f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 10, MaxBytes: 2000, FIFO: fifo})
			switch got[0].Body {
			case "blocked":
				t.Fatalf("FIFO %v: a message has passed an earlier one of its key", fifo)
			case large:
				deliveries++
			}
			f.Release("a", got, consume.ReleaseOptions{})
		}
	}
}
