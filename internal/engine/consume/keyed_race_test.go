package consume_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// inHand is what consumers have in hand: from the answer of a claim to just before its ack.
type inHand struct {
	t    *testing.T
	mu   sync.Mutex // guards what follows
	held map[string]int
	next map[string]int
	done int
}

// take checks that nobody else has one of the keys, and that each key goes on where it was.
func (h *inHand) take(who int, ms []msg) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range ms {
		key := string(keyOf(m.body))
		if other, ok := h.held[key]; ok && other != who {
			h.t.Errorf("%s came to consumer %d while %d has its key in hand", m.body, who, other)
		}
		h.held[key] = who
		if want := fmt.Sprintf("%s%d", key, h.next[key]); m.body != want {
			h.t.Errorf("%s came, want %s", m.body, want)
		}
		h.next[key]++
	}
}

func (h *inHand) drop(ms []msg) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range ms {
		delete(h.held, string(keyOf(m.body)))
	}
	h.done += len(ms)
}

func (h *inHand) finished(n int) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.done >= n || h.t.Failed()
}

// TestKeyedConsumersAtOnce: consumers of three processes claim and ack at once, across a split, with a cursor in one record and
// in many.
func TestKeyedConsumersAtOnce(t *testing.T) {
	t.Run("one record", func(t *testing.T) { keyedConsumersAtOnce(t, 0) })
	t.Run("leaves", func(t *testing.T) { keyedConsumersAtOnce(t, 20) })
}

func keyedConsumersAtOnce(t *testing.T, bytes int) {
	const keys, rounds, consumers = 12, 60, 6
	e := newEnv(t, options{change: func(d *consume.Deps) { d.MaxCursorBytes = bytes }})
	m, _ := e.keyed(nil)
	e.put(m.Subscriptions["sub"])
	for i := range rounds {
		list := ""
		for k := range keys {
			list += fmt.Sprintf("%c%d ", 'a'+k, i)
		}
		if i == rounds/2 {
			m = e.show(e.split(m, m.Open[0]))
		}
		e.send(m, list)
	}
	hand := &inHand{t: t, held: make(map[string]int), next: make(map[string]int)}
	var services []*consume.Service
	for range 3 {
		e.fresh()
		services = append(services, e.svc)
	}
	var wg sync.WaitGroup
	for who := range consumers {
		svc := services[who%len(services)]
		wg.Go(func() {
			for !hand.finished(keys * rounds) {
				got, err := svc.Claim(context.Background(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1 + who})
				if err != nil {
					if !queue.Is(err, queue.KindThrottled) { // too many at once
						t.Error(err)
					}
					continue
				}
				ms := messages(t, got.Deliveries)
				hand.take(who, ms)
				hand.drop(ms)
				if len(ms) == 0 {
					continue
				}
				if errs, err := svc.Ack(context.Background(), "a", "sub", receipts(ms)); err != nil || errs[0] != nil {
					t.Errorf("ack: %v, %v", errs, err)
				}
			}
		})
	}
	wg.Wait()
}

// TestKeyGrowsWhileItsLeavesEnd: while a consumer acknowledges the last messages of a key's leaves, others move new ones of the key
// to a leaf. They stay known as such, or later ones would overtake them.
func TestKeyGrowsWhileItsLeavesEnd(t *testing.T) {
	moved := 0
	for at, calls := 1, 1; at <= calls; at++ {
		e := newEnv(t, options{change: func(d *consume.Deps) { d.MaxCursorBytes = 20 }})
		m, seg := e.keyed(nil)
		leaves := func() (n int) {
			for _, err := range meta.Items(t.Context(), e.bare, record.AllLeaves(m.Subscriptions["sub"].ID, seg.ID)) {
				if err != nil {
					t.Fatal(err)
				}
				n++
			}
			return n
		}
		e.addKeys(seg, false, "a0 w0 a1 x0 a2 y0 a3 z0")
		last := e.claim("a", 1)
		e.claim("a", 10)
		e.claim("a", 1) // which moves the key
		for range 3 {
			e.ack("a", last)
			last = e.claim("a", 1)
		}
		if leaves() == 0 || len(last) != 1 || last[0].body != "a3" {
			t.Fatalf("%d leaves, and %v", leaves(), last)
		}
		meanwhile := func(context.Context) {
			e.addKeys(seg, false, "a4 b0 a5 c0 a6 d0 a7 e0")
			before := leaves()
			for range 3 {
				e.claim("a", 5)
			}
			moved += max(0, leaves()-before)
		}
		plan := fault.NewPlan(fault.Options{Before: meanwhile}, fault.Rule{Nth: at, Fault: fault.Delay})
		d := e.deps
		d.Meta = fault.Meta(e.bare, plan)
		if errs, err := consume.New(d).Ack(t.Context(), "a", "sub", receipts(last)); err != nil || errs[0] != nil {
			t.Fatal(errs, err)
		}
		calls = len(plan.Calls())
		if err := e.checkCursor(m, seg); err != nil {
			t.Errorf("at call %d of %d: %v", at, calls, err)
		}
	}
	if moved == 0 {
		t.Error("nothing was moved meanwhile")
	}
}
