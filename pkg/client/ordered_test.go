package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// With an ordered subscription, the messages of a key are handled one at a time and in order, while other keys are
// handled concurrently. Messages after a failed one are released and redelivered.
func TestOrderedConsumer(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		const keys, each = 5, 12
		s := newFake(t)
		s.ordering = Of(OrderingKey)
		s.fill(keys * each)
		for i := range s.log {
			s.log[i].Key = fmt.Appendf(nil, "k%d", i%keys)
		}
		var mu sync.Mutex
		busy := make(map[string]bool)
		seen := make(map[string][]queue.Offset)
		most, failed := 0, false
		r := consume(t, s, ConsumerOptions{Prefetch: 100, Parallelism: 8}, func(ctx context.Context, m *Received) error {
			key := string(m.Key)
			mu.Lock()
			if busy[key] && (key != "k1" || !failed) { // the fake does not order redeliveries
				t.Errorf("two messages of %s at once", key)
			}
			busy[key] = true
			most = max(most, len(busy))
			seen[key] = append(seen[key], m.ID.Offset)
			fail := key == "k1" && len(seen[key]) == 4 && !failed
			failed = failed || fail
			mu.Unlock()
			sleepUntilDone(ctx, time.Millisecond)
			mu.Lock()
			delete(busy, key)
			mu.Unlock()
			if fail {
				return errors.New("not now")
			}
			return nil
		})
		r.until("all done", allDone(keys*each))
		if err := r.stop(); err != nil {
			t.Error(err)
		}
		if most != keys {
			t.Errorf("%d keys were handled concurrently, want %d", most, keys)
		}
		for key, offsets := range seen {
			for i, off := range offsets {
				if (key != "k1" || i < 4) && off != queue.Offset(i*keys+int(key[1]-'0')) {
					t.Errorf("key %s was delivered in the order %v", key, offsets)
					break
				}
			}
		}
		back := 0
		for _, rel := range s.releases {
			if strings.Contains(rel.Reason, "earlier message") {
				for _, text := range rel.Receipts {
					receipt, err := queue.ParseReceipt(text)
					if err != nil {
						t.Fatal(err)
					}
					back += int(receipt.Hi - receipt.Lo)
				}
			}
		}
		if back != each-4 {
			t.Errorf("%d messages were released behind the failed one, want %d", back, each-4)
		}
	})
}

// A Producer that resends the messages of an earlier one with the same ID stores only the new ones, in the same
// segment.
func TestProducerWithSameIDResumes(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		send := func(sent uint64, bodies ...string) {
			t.Helper()
			p := newTestProducer(t, s, ProducerOptions{Ordered: true, ID: "copy", Sent: sent, MaxBatchMessages: 2})
			for _, body := range bodies {
				if _, err := p.Send(t.Context(), Message{Body: []byte(body)}); err != nil {
					t.Fatal(err)
				}
			}
			closeProducer(t, p)
		}
		send(0, "a", "b", "c", "d")
		send(2, "c", "d", "e", "f") // c and d were in flight when the first producer ended
		var got []string
		for i := range s.log {
			got = append(got, string(s.log[i].Body))
			if s.log[i].Slot != s.log[0].Slot {
				t.Errorf("message %d has slot %d, the first %d", i, s.log[i].Slot, s.log[0].Slot)
			}
		}
		if text := strings.Join(got, ""); text != "abcdef" {
			t.Errorf("stored %s", text)
		}
	})
	if _, err := NewProducer(newFake(t).client(Options{}), "orders", ProducerOptions{ID: "copy"}); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("ID without Ordered: got %v, want KindInvalid", err)
	}
}
