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
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// keyedModel specifies a subscription that is ordered by key, across processes, consumers, splits and merges.
type keyedModel struct {
	f *consumetest.Fixture
	m *catalog.Map
	// processes take turns, and each has its own caches.
	processes []*consume.Service
	keys      map[string][]*keyedMsg // in the order of commits
	byBody    map[string]*keyedMsg
	issued    []consumetest.Received
	// sizes is the number of messages in each claim.
	sizes map[queue.ClaimID]int
	// fifo makes all claims FIFO claims.
	fifo bool
}

// keyedMsg is the model's state of one message.
type keyedMsg struct {
	key     string
	place   int // among the messages of its key
	expires queue.Millis
	// delivered is set once it was delivered. If held is set, claim holds it until hold.
	delivered, held bool
	claim           queue.ClaimID
	hold            queue.Millis
	acked           bool
	attempts        uint32
}

func (x *keyedModel) finished(m *keyedMsg) bool {
	return m.acked || m.expires != 0 && m.expires <= x.f.Millis() ||
		m.attempts >= modelDeliveries && (!m.held || m.hold <= x.f.Millis())
}

func (x *keyedModel) pickProcess(t *rapid.T) {
	x.f.Service = x.processes[rapid.IntRange(0, len(x.processes)-1).Draw(t, "process")]
}

func (x *keyedModel) send(t *rapid.T) {
	n := rapid.IntRange(1, 8).Draw(t, "messages")
	parts := make(map[*record.Segment][]batch.Record)
	for range n {
		key := string(rune('a' + rapid.IntRange(0, 4).Draw(t, "key")))
		mm := &keyedMsg{key: key, place: len(x.keys[key])}
		r := batch.Record{Key: []byte(key), Slot: queue.SlotOf([]byte(key)), Body: fmt.Appendf(nil, "%s%d", key, mm.place)}
		if rapid.IntRange(0, 5).Draw(t, "has ttl") == 0 {
			r.TTL = time.Duration(rapid.IntRange(1, 90).Draw(t, "ttl")) * time.Second
			mm.expires = x.f.Millis().Add(r.TTL)
		}
		x.keys[key] = append(x.keys[key], mm)
		x.byBody[string(r.Body)] = mm
		seg := x.m.Route(r.Slot)
		parts[seg] = append(parts[seg], r)
	}
	for _, seg := range x.m.Open {
		if recs := parts[seg]; len(recs) > 0 {
			slices.SortStableFunc(recs, func(a, b batch.Record) int { return int(a.Slot) - int(b.Slot) })
			x.f.AddRecords(seg, rapid.Bool().Draw(t, "object"), recs)
		}
	}
}

func (x *keyedModel) claim(t *rapid.T) {
	x.pickProcess(t)
	x.claimSome(t, rapid.IntRange(1, 12).Draw(t, "max"), int64(rapid.SampledFrom([]int{3, 20, 1000}).Draw(t, "bytes")))
}

func (x *keyedModel) claimSome(t *rapid.T, n int, size int64) []consumetest.Received {
	got, err := x.f.Service.Claim(t.Context(), consume.ClaimRequest{
		Topic: "a", Subscription: "sub", MaxMessages: n, MaxBytes: size, FIFO: x.fifo,
	})
	if err != nil {
		t.Fatal(err)
	}
	var ms []consumetest.Received
	for i := range got.Deliveries {
		ms = append(ms, consumetest.Messages(x.f.T, got.Deliveries[i:i+1])...)
	}
	now := x.f.Millis()
	here := make(map[*keyedMsg]bool)
	for _, g := range ms {
		mm := x.byBody[g.Body]
		for _, before := range x.keys[mm.key][:mm.place] {
			// Each earlier message must be finished, or come earlier in this response.
			if !here[before] && !x.finished(before) {
				t.Fatalf("%s was delivered before message %d of its key was done: %+v", g.Body, before.place, before)
			}
		}
		for _, other := range x.keys[mm.key] {
			if other.held && !other.acked && other.hold > now && !here[other] && (!x.fifo || other.place <= mm.place) {
				t.Fatalf("%s was delivered while message %d of its key is in flight", g.Body, other.place)
			}
		}
		if mm.acked || mm.expires != 0 && mm.expires <= now {
			t.Fatalf("%s was delivered although it is done", g.Body)
		}
		if mm.held && redeliverAt(x.m.Subscriptions["sub"], mm.attempts, mm.hold) > now {
			t.Fatalf("%s was delivered before its backoff had passed", g.Body)
		}
		here[mm] = true
	}
	x.checkIsolation(t, ms)
	for _, g := range ms {
		mm := x.byBody[g.Body]
		mm.delivered, mm.held, mm.claim, mm.hold = true, true, g.Claim, now.Add(30*time.Second)
		mm.attempts = g.Attempt
		x.issued = append(x.issued, g)
	}
	return ms
}

// checkIsolation checks that the messages of expired claims come back in smaller and smaller runs, at most one per
// response.
func (x *keyedModel) checkIsolation(t *rapid.T, ms []consumetest.Received) {
	from := make(map[queue.ClaimID]queue.ClaimID) // from a message's previous claim to its new one
	for _, with := range byClaim(ms) {
		x.sizes[with[0].Claim] = len(with)
		for _, g := range with {
			mm := x.byBody[g.Body]
			if !mm.held {
				continue
			}
			size := max(1, x.sizes[mm.claim]/2)
			if g.Attempt > 2 || g.Attempt == modelDeliveries {
				size = 1
			}
			if len(with) > size {
				t.Fatalf("%s comes back in a claim of %d, want at most %d", g.Body, len(with), size)
			}
			if other, ok := from[mm.claim]; ok && other != g.Claim {
				t.Fatalf("two pieces of one run are in one response")
			}
			from[mm.claim] = g.Claim
		}
	}
}

// draw picks some of the newest receipts.
func (x *keyedModel) draw(t *rapid.T) []consumetest.Received {
	var out []consumetest.Received
	for range min(len(x.issued), rapid.IntRange(1, 6).Draw(t, "receipts")) {
		g := x.issued[len(x.issued)-1-rapid.IntRange(0, min(len(x.issued)-1, 15)).Draw(t, "receipt")]
		if !slices.ContainsFunc(out, func(m consumetest.Received) bool { return m.Body == g.Body }) {
			out = append(out, g)
		}
	}
	return out
}

func (x *keyedModel) holds(g consumetest.Received) bool {
	mm := x.byBody[g.Body]
	return mm.held && !mm.acked && mm.claim == g.Claim
}

func (x *keyedModel) settle(t *rapid.T, act func([]queue.Receipt) ([]error, error), then func(*keyedMsg)) {
	x.pickProcess(t)
	list := x.draw(t)
	if len(list) == 0 {
		return
	}
	errs, err := act(consumetest.Receipts(list))
	if err != nil {
		t.Fatal(err)
	}
	for i, g := range list {
		if errs[i] == nil && x.holds(g) {
			then(x.byBody[g.Body])
		}
	}
}

func (x *keyedModel) ack(t *rapid.T) {
	x.settle(t, func(r []queue.Receipt) ([]error, error) { return x.f.Service.Ack(t.Context(), "a", "sub", r) },
		func(mm *keyedMsg) { mm.acked = true })
}

func (x *keyedModel) release(t *rapid.T) {
	how := consume.ReleaseOptions{HasDelay: true, Delay: time.Duration(rapid.IntRange(0, 20).Draw(t, "delay")) * time.Second}
	x.settle(t, func(r []queue.Receipt) ([]error, error) { return x.f.Service.Release(t.Context(), "a", "sub", r, how) },
		func(mm *keyedMsg) { mm.held = false })
}

func (x *keyedModel) extend(t *rapid.T) {
	d := time.Duration(rapid.IntRange(1, 60).Draw(t, "visibility")) * time.Second
	x.settle(t, func(r []queue.Receipt) ([]error, error) { return x.f.Service.Extend(t.Context(), "a", "sub", r, d) },
		func(mm *keyedMsg) { mm.hold = x.f.Millis().Add(d) })
}

// change splits or merges segments. Claims keep using the old map until it is published or reloaded.
func (x *keyedModel) change(t *rapid.T) {
	i := rapid.IntRange(0, len(x.m.Open)-1).Draw(t, "segment")
	seg := x.m.Open[i]
	switch {
	case len(x.m.Open) > 1 && i > 0 && rapid.Bool().Draw(t, "merge"):
		x.m = mergeSegments(x.f, x.m, x.m.Open[i-1], seg)
	case seg.Range.Len() > 1:
		x.m = splitSegment(x.f, x.m, seg)
	}
}

func (x *keyedModel) show(*rapid.T) {
	sub, _, err := meta.Fetch[*record.Subscription](x.f.T.Context(), x.f.Bare, record.SubscriptionKey(x.m.ID(), "sub"))
	if err != nil {
		x.f.T.Fatal(err)
	}
	m := *x.m
	m.Subscriptions = map[string]*record.Subscription{"sub": sub}
	publish(x.f, &m)
}

// crash replaces one process by a new one with empty caches.
func (x *keyedModel) crash(t *rapid.T) {
	x.f.Restart()
	x.processes[rapid.IntRange(0, len(x.processes)-1).Draw(t, "process")] = x.f.Service
}

// finish claims and acknowledges until nothing is left, and checks that every message was delivered or expired first.
func (x *keyedModel) finish(t *rapid.T) {
	x.show(t)
	for range 3 * (len(x.byBody) + 5) {
		x.f.Advance(time.Minute)
		x.pickProcess(t)
		for _, g := range x.claimSome(t, 100, 1000) {
			errs, err := x.f.Service.Ack(t.Context(), "a", "sub", []queue.Receipt{g.Receipt()})
			if err != nil || errs[0] != nil {
				t.Fatalf("ack: %v, %v", errs, err)
			}
			x.byBody[g.Body].acked = true
		}
	}
	for body, mm := range x.byBody {
		if !mm.delivered && mm.expires == 0 {
			t.Fatalf("%s was never delivered", body)
		}
		if !mm.acked && mm.expires == 0 && mm.attempts < modelDeliveries {
			t.Fatalf("%s is lost after %d deliveries", body, mm.attempts)
		}
	}
	page, err := x.f.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "dead", Limit: queue.MaxPageSize})
	if err != nil {
		t.Fatal(err)
	}
	dead := make(map[string]int)
	for _, g := range consumetest.Messages(x.f.T, page.Deliveries) {
		dead[g.Body]++
	}
	for body, mm := range x.byBody {
		if n := dead[body]; n > 1 || n == 0 && !mm.acked && mm.expires == 0 {
			t.Fatalf("%s is %d times in the dead-letter topic, acked %v", body, n, mm.acked)
		}
	}
	for _, seg := range x.m.Segments {
		h, err := x.f.Log.Head(t.Context(), seg.ID)
		if err != nil {
			t.Fatal(err)
		}
		cur := x.f.Cursor(x.m, seg)
		if h.Next > 0 && (cur == nil || cur.Committed != h.Next || cur.Due(x.m.Subscriptions["sub"]) != 0 || cur.Leaves.End != 0) {
			t.Fatalf("cursor = %+v, want everything done up to the segment's end, %d", cur, h.Next)
		}
	}
}

// TestKeyedModel checks random requests of several processes against the model, while segments split and merge.
func TestKeyedModel(t *testing.T) { checkKeyedModel(t, false) }

// TestFIFOModel is TestKeyedModel with FIFO claims, in which a message does not wait for later ones of its key.
func TestFIFOModel(t *testing.T) { checkKeyedModel(t, true) }

func checkKeyedModel(t *testing.T, fifo bool) {
	rapid.Check(t, func(rt *rapid.T) {
		stream := rapid.Byte().Draw(rt, "stream of IDs")
		small := rapid.SampledFrom([]int{0, 20, 50}).Draw(rt, "bytes of a cursor")
		dynamoDB := rapid.Bool().Draw(rt, "on DynamoDB")
		f := consumetest.New(t, consumetest.Options{Stream: stream, Change: func(d *consume.Deps) { d.MaxCursorBytes, d.TuneForDynamoDB = small, dynamoDB }})
		f.CreateTopic("dead", 1, nil)
		m, _ := f.CreateOrdered(func(s *record.Subscription) { s.MaxDeliveries, s.DeadLetterTopic = modelDeliveries, "dead" })
		m.Subscriptions["sub"].Backoff = rapid.SampledFrom(modelBackoff).Draw(rt, "backoff")
		if fifo {
			m.Subscriptions["sub"].Fair = rapid.Bool().Draw(rt, "fair")
		}
		f.Put(m.Subscriptions["sub"])
		x := &keyedModel{
			f: f, m: m, fifo: fifo, keys: make(map[string][]*keyedMsg), byBody: make(map[string]*keyedMsg), sizes: make(map[queue.ClaimID]int),
		}
		for range 3 {
			f.Restart()
			x.processes = append(x.processes, f.Service)
		}
		useSender(f) // a fourth process passes its claims and acks to the third
		x.processes = append(x.processes, f.Service)
		f.Deps.Router = nil
		f.Registry.OnReload = func() {
			latest := *x.m
			latest.Subscriptions = f.Registry.Maps["a"].Subscriptions
			f.Registry.Maps["a"] = &latest
		}
		rt.Repeat(map[string]func(*rapid.T){
			"send":    x.send,
			"claim":   x.claim,
			"claim2":  x.claim,
			"claim3":  x.claim,
			"ack":     x.ack,
			"ack2":    x.ack,
			"release": x.release,
			"extend":  x.extend,
			"change":  x.change,
			"show":    x.show,
			"crash":   x.crash,
			"pass": func(t *rapid.T) {
				f.Advance(time.Duration(rapid.IntRange(1, 40_000).Draw(t, "ms")) * time.Millisecond)
			},
			"": func(t *rapid.T) {
				for _, seg := range x.m.Segments {
					if err := f.CheckCursor(m, seg); err != nil {
						t.Fatal(err)
					}
				}
			},
		})
		x.finish(rt)
	})
}
