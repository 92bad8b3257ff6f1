package consume_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// model specifies what a subscription must do, message by message.
type model struct {
	f    *consumetest.Fixture
	m    *catalog.Map
	msgs []*modelMsg
	// sizes is the number of messages in each claim.
	sizes  map[queue.ClaimID]int
	issued []consumetest.Received
}

// modelMsg is the model's state of one message. Its index in model.msgs is its offset.
type modelMsg struct {
	expires  queue.Millis // by its TTL; 0 for never
	attempts uint32
	// If held is set, claim holds the message until hold, even if that has passed. Otherwise it is claimable from hold
	// on.
	held  bool
	claim queue.ClaimID
	hold  queue.Millis
	acked bool
	// maybeDead is set if it was acknowledged when it may already have been dead-lettered. An ack of a message that is
	// done also succeeds.
	maybeDead bool
}

const modelDeliveries = 3

// redeliverAt returns when a message can be claimed again if the claim of that delivery expires.
func redeliverAt(sub *record.Subscription, attempt uint32, expires queue.Millis) queue.Millis {
	if len(sub.Backoff) > 0 && attempt > 1 && attempt < modelDeliveries {
		return expires.Add(sub.Backoff[1])
	}
	return expires
}

var modelBackoff = [][]time.Duration{nil, {time.Minute, 15 * time.Second}}

func (x *model) claimableAt(m *modelMsg) queue.Millis {
	if !m.held {
		return m.hold
	}
	return redeliverAt(x.m.Subscriptions["sub"], m.attempts, m.hold)
}

func (x *model) expired(m *modelMsg) bool { return m.expires != 0 && m.expires <= x.f.Millis() }

func (x *model) add(t *rapid.T) {
	n := rapid.IntRange(1, 6).Draw(t, "messages")
	recs := make([]consumetest.Message, n)
	for i := range recs {
		recs[i].Body = fmt.Sprintf("m%d", len(x.msgs))
		mm := &modelMsg{}
		if rapid.IntRange(0, 3).Draw(t, "has ttl") == 0 {
			recs[i].TTL = time.Duration(rapid.IntRange(1, 90).Draw(t, "ttl")) * time.Second
			mm.expires = x.f.Millis().Add(recs[i].TTL)
		}
		x.msgs = append(x.msgs, mm)
	}
	x.f.Add(x.m.Open[0], rapid.Bool().Draw(t, "object"), recs...)
}

func (x *model) claim(t *rapid.T) {
	got, err := x.f.Service.Claim(t.Context(), consume.ClaimRequest{
		Topic: "a", Subscription: "sub", MaxMessages: rapid.IntRange(1, 12).Draw(t, "max"),
		MaxBytes: int64(rapid.SampledFrom([]int{3, 20, 1000}).Draw(t, "bytes")),
	})
	if err != nil {
		t.Fatal(err)
	}
	now := x.f.Millis()
	from := make(map[queue.ClaimID]queue.ClaimID) // from a message's previous claim to its new one
	for _, with := range byClaim(consumetest.Messages(x.f.T, got.Deliveries)) {
		x.sizes[with[0].Claim] = len(with)
		for _, g := range with {
			mm := x.msgs[g.Offset]
			switch {
			case mm.acked:
				t.Fatalf("message %d was delivered after its ack", g.Offset)
			case x.expired(mm):
				t.Fatalf("message %d was delivered after its expiry", g.Offset)
			case x.claimableAt(mm) > now:
				t.Fatalf("message %d was delivered while held or hidden", g.Offset)
			case mm.attempts >= modelDeliveries:
				t.Fatalf("message %d was delivered although its deliveries are exhausted", g.Offset)
			case g.Attempt != mm.attempts+1:
				t.Fatalf("message %d: attempt %d, want %d", g.Offset, g.Attempt, mm.attempts+1)
			}
			if mm.held { // its claim expired, so it is unknown whether it failed
				size := max(1, x.sizes[mm.claim]/2)
				if g.Attempt > 2 || g.Attempt == modelDeliveries {
					size = 1
				}
				if len(with) > size {
					t.Fatalf("message %d comes back in a claim of %d, want at most %d", g.Offset, len(with), size)
				}
				if other, ok := from[mm.claim]; ok && other != g.Claim {
					t.Fatalf("two pieces of one run are in one response")
				}
				from[mm.claim] = g.Claim
			}
			mm.held, mm.claim, mm.hold = true, g.Claim, now.Add(30*time.Second)
			mm.attempts++
			x.issued = append(x.issued, g)
		}
	}
}

// draw picks some of the receipts that were issued.
func (x *model) draw(t *rapid.T) []consumetest.Received {
	n := min(len(x.issued), rapid.IntRange(1, 5).Draw(t, "receipts"))
	var out []consumetest.Received
	for range n {
		// Prefer recent receipts.
		i := len(x.issued) - 1 - rapid.IntRange(0, min(len(x.issued)-1, 20)).Draw(t, "receipt")
		if !slices.ContainsFunc(out, func(m consumetest.Received) bool { return m.Offset == x.issued[i].Offset }) {
			out = append(out, x.issued[i])
		}
	}
	return out
}

func (x *model) holds(g consumetest.Received) bool {
	mm := x.msgs[g.Offset]
	return !mm.acked && mm.held && mm.claim == g.Claim
}

// settle checks the results for receipts. The model cannot predict a result if the message or its claim has expired,
// because the claim may already have been broken up, or if its deliveries are exhausted, because it may already have
// been moved.
func (x *model) settle(t *rapid.T, list []consumetest.Received, errs []error, err error, ok func(consumetest.Received) bool, then func(*modelMsg)) {
	if err != nil {
		t.Fatal(err)
	}
	for i, g := range list {
		mm := x.msgs[g.Offset]
		used := mm.attempts >= modelDeliveries
		open := x.expired(mm) || !mm.acked && (mm.held && x.claimableAt(mm) <= x.f.Millis() || !mm.held && used)
		if !open && (errs[i] == nil) != ok(g) {
			t.Fatalf("message %d: got %v, want success %v", g.Offset, errs[i], ok(g))
		}
		if errs[i] == nil && x.holds(g) {
			mm.maybeDead = used && mm.hold <= x.f.Millis()
			then(mm)
		}
	}
}

func (x *model) ack(t *rapid.T) {
	list := x.draw(t)
	if len(list) == 0 {
		return
	}
	errs, err := x.f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(list))
	x.settle(t, list, errs, err, func(g consumetest.Received) bool { return x.holds(g) || x.msgs[g.Offset].acked }, func(mm *modelMsg) { mm.acked = true })
}

func (x *model) release(t *rapid.T) {
	list := x.draw(t)
	if len(list) == 0 {
		return
	}
	how := consume.ReleaseOptions{
		HasDelay: true, Delay: time.Duration(rapid.IntRange(0, 20).Draw(t, "delay")) * time.Second,
		Uncounted: rapid.Bool().Draw(t, "uncounted"),
	}
	errs, err := x.f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(list), how)
	x.settle(t, list, errs, err, x.holds, func(mm *modelMsg) {
		mm.held, mm.hold = false, x.f.Millis().Add(how.Delay)
		if how.Uncounted {
			mm.attempts--
		}
	})
}

func (x *model) extend(t *rapid.T) {
	list := x.draw(t)
	if len(list) == 0 {
		return
	}
	d := time.Duration(rapid.IntRange(1, 60).Draw(t, "visibility")) * time.Second
	errs, err := x.f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(list), d)
	x.settle(t, list, errs, err, x.holds, func(mm *modelMsg) { mm.hold = x.f.Millis().Add(d) })
}

// finish claims and acknowledges until nothing is left, and accounts for every message.
func (x *model) finish(t *rapid.T) {
	f := x.f
	for range 3 * (len(x.msgs) + 5) {
		f.Advance(time.Minute)
		before := len(x.issued)
		x.claim(t)
		for _, g := range x.issued[before:] {
			errs, err := f.Service.Ack(t.Context(), "a", "sub", []queue.Receipt{g.Receipt()})
			if err != nil || errs[0] != nil {
				t.Fatalf("ack: %v, %v", errs, err)
			}
			x.msgs[g.Offset].acked = true
		}
	}
	if cur := f.Cursor(x.m, x.m.Open[0]); cur != nil && (int(cur.Committed) != len(x.msgs) || cur.Due(x.m.Subscriptions["sub"]) != 0 || cur.Leaves.End != 0) {
		t.Fatalf("cursor = %+v, want all %d messages done", cur, len(x.msgs))
	}
	page, err := f.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "dead", Limit: queue.MaxPageSize})
	if err != nil {
		t.Fatal(err)
	}
	dead := make(map[string]int)
	for _, g := range consumetest.Messages(f.T, page.Deliveries) {
		dead[g.Body]++
	}
	for off, mm := range x.msgs {
		n := dead[fmt.Sprintf("m%d", off)]
		switch {
		case n > 1:
			t.Fatalf("message %d is %d times in the dead-letter topic", off, n)
		case n == 1 && mm.acked && !mm.maybeDead:
			t.Fatalf("message %d was acked and is a dead letter", off)
		case n == 0 && !mm.acked && mm.expires == 0:
			t.Fatalf("message %d is lost after %d deliveries", off, mm.attempts)
		case n == 1 && mm.attempts < modelDeliveries:
			t.Fatalf("message %d is a dead letter after %d deliveries", off, mm.attempts)
		}
	}
}

// TestModel checks random requests against the model, and verifies the cursor after each.
func TestModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		stream := rapid.Byte().Draw(rt, "stream of IDs")
		small := rapid.SampledFrom([]int{0, 60, 200}).Draw(rt, "bytes of a cursor")
		f := consumetest.New(t, consumetest.Options{Stream: stream, Change: func(d *consume.Deps) { d.MaxCursorBytes = small }})
		m, _ := f.CreateWithDeadLetters(modelDeliveries, 2)
		m.Subscriptions["sub"].Backoff = rapid.SampledFrom(modelBackoff).Draw(rt, "backoff")
		x := &model{f: f, m: m, sizes: make(map[queue.ClaimID]int)}
		rt.Repeat(map[string]func(*rapid.T){
			"add":     x.add,
			"claim":   x.claim,
			"claim2":  x.claim,
			"ack":     x.ack,
			"release": x.release,
			"extend":  x.extend,
			"pass": func(t *rapid.T) {
				f.Advance(time.Duration(rapid.IntRange(1, 40_000).Draw(t, "ms")) * time.Millisecond)
			},
			"": func(t *rapid.T) {
				if err := f.CheckCursor(m, m.Open[0]); err != nil {
					t.Fatal(err)
				}
			},
		})
		x.finish(rt)
	})
}
