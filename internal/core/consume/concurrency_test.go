package consume_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// holdTracker checks that no message is held by two consumers at once, or comes back after its ack.
type holdTracker struct {
	t     *testing.T
	mu    sync.Mutex // guards all below
	held  map[queue.MessageID]queue.ClaimID
	acked map[queue.MessageID]bool
}

func (h *holdTracker) take(ms []consumetest.Received) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range ms {
		id := queue.MessageID{Segment: m.Segment, Offset: m.Offset}
		if other, ok := h.held[id]; ok {
			h.t.Errorf("message %s is held by %s and %s", id, other, m.Claim)
		}
		if h.acked[id] {
			h.t.Errorf("message %s was redelivered after its ack", id)
		}
		h.held[id] = m.Claim
	}
}

// drop must be called before the request that ends the hold, because afterwards another consumer may have the message.
func (h *holdTracker) drop(ms []consumetest.Received, acked bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range ms {
		id := queue.MessageID{Segment: m.Segment, Offset: m.Offset}
		delete(h.held, id)
		if acked {
			h.acked[id] = true
		}
	}
}

// 16 consumers in two processes work on 4 segments while messages arrive. Each message is acknowledged once.
func TestConcurrentConsumersNeverShareAMessage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const consumers, segments, batches, perBatch = 16, 4, 30, 5
		const total = segments * batches * perBatch
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", segments, nil)
		f.Hub = notify.NewHub() // the first process keeps its own
		other := consume.New(f.DepsOn(f.Meta, f.Blob))
		h := &holdTracker{t: t, held: make(map[queue.MessageID]queue.ClaimID), acked: make(map[queue.MessageID]bool)}
		var wg sync.WaitGroup
		wg.Go(func() {
			for i := range batches {
				for _, seg := range m.Open {
					f.Add(seg, i%7 == 0, consumetest.Numbered(perBatch)...)
				}
			}
		})
		for c := range consumers {
			svc := f.Service
			if c%2 == 0 {
				svc = other
			}
			rng := seed.Rand(t)
			wg.Go(func() { consumeAll(t, svc, h, total, rng) })
		}
		wg.Wait()
		if len(h.acked) != total {
			t.Errorf("%d messages were acked, want %d", len(h.acked), total)
		}
		for _, seg := range m.Open {
			cur := f.Cursor(m, seg)
			if err := cur.Check(); err != nil {
				t.Error(err)
			}
			if cur.Committed != batches*perBatch || len(cur.Claims)+len(cur.Retries)+len(cur.Done) != 0 {
				t.Errorf("cursor = %+v, want Committed = %d, len(Claims)+len(Retries)+len(Done) = 0", cur, batches*perBatch)
			}
		}
	})
}

func consumeAll(t *testing.T, svc *consume.Service, h *holdTracker, total int, rng *rand.Rand) {
	for range 100_000 {
		h.mu.Lock()
		done := len(h.acked) == total
		h.mu.Unlock()
		if done {
			return
		}
		got, err := svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1 + rng.IntN(12)})
		if queue.Is(err, queue.KindThrottled) {
			continue
		}
		if err != nil {
			t.Errorf("claim: %v", err)
			return
		}
		ms := consumetest.Messages(t, got.Deliveries)
		h.take(ms)
		if len(ms) == 0 {
			time.Sleep(time.Millisecond)
			continue
		}
		rng.Shuffle(len(ms), func(i, j int) { ms[i], ms[j] = ms[j], ms[i] })
		n := rng.IntN(len(ms) + 1)
		if n < len(ms) {
			h.drop(ms[n:], false)
			errs, err := svc.Release(t.Context(), "a", "sub", consumetest.Receipts(ms[n:]), consume.ReleaseOptions{Uncounted: rng.IntN(2) == 0})
			reportErrors(t, "release", errs, err)
		}
		if n > 0 {
			h.drop(ms[:n], true)
			errs, err := svc.Ack(t.Context(), "a", "sub", consumetest.Receipts(ms[:n]))
			reportErrors(t, "ack", errs, err)
		}
	}
	t.Error("not all messages were acknowledged after 100,000 claims")
}

func reportErrors(t *testing.T, what string, errs []error, err error) {
	t.Helper()
	if err != nil {
		t.Errorf("%s: %v", what, err)
	}
	for _, err := range errs {
		if err != nil {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// They take turns or share an update, so no condition fails.
func TestClaimsOfOneProcessDoNotConflict(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 1 << 20 }})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(400)...)
	var wg sync.WaitGroup
	s := f.Count(func() {
		for range 8 {
			wg.Go(func() {
				for range 5 {
					got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
					if err != nil || len(consumetest.Messages(t, got.Deliveries)) != 10 {
						t.Errorf("claim: %+v, %v", got, err)
					}
				}
			})
		}
		wg.Wait()
	})
	if take := s.Row("take"); take.Ops > 40 || take.Refusals != 0 {
		t.Errorf("got %d claim updates and %d failed conditions, want at most 40 and none", take.Ops, take.Refusals)
	}
}

// After a conflict with another process, the claim plans from the record that the failed condition returned.
func TestConflictingClaimReplansWithoutARead(t *testing.T) {
	for _, tc := range []struct {
		name   string
		before func(f *consumetest.Fixture) // what the other process does between our read and our update
		after  []queue.Offset
	}{
		{name: "next has moved", before: func(f *consumetest.Fixture) { f.Claim("a", 2) }, after: []queue.Offset{2, 3}},
		{name: "the cursor was created", before: func(f *consumetest.Fixture) { f.Claim("a", 1) }, after: []queue.Offset{1, 2}},
		{name: "all is taken", before: func(f *consumetest.Fixture) { f.Claim("a", 10) }, after: nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, nil)
			f.Add(m.Open[0], false, consumetest.Numbered(6)...)
			store := &beforeClaimStore{Store: f.Meta}
			deps := f.DepsOn(f.Meta, f.Blob)
			deps.Meta = store
			f.Service = consume.New(deps)
			ours := f.Service
			store.hook = func() {
				f.UseBareProcess()
				tc.before(f)
				f.Service = ours
			}
			var got []consumetest.Received
			s := f.Count(func() { got = f.Claim("a", 2) })
			consumetest.WantOffsets(t, "claim", got, tc.after...)
			if n := s.Ops("get cursor") + s.Ops("get"); n != 1 {
				t.Errorf("got %d reads of the cursor, want 1", n)
			}
			if n := s.Row("take").Refusals; n != 1 {
				t.Errorf("got %d failed conditions, want 1", n)
			}
		})
	}
}

// The holder of an expired claim acts between the read and the update of the claim that takes it over.
func TestTakeoverRaces(t *testing.T) {
	for _, tc := range []struct {
		name      string
		before    func(f *consumetest.Fixture, held []consumetest.Received)
		want      []queue.Offset // what our claim gets
		committed queue.Offset   // after we have acknowledged that
	}{
		{name: "acks all", before: func(f *consumetest.Fixture, held []consumetest.Received) { f.Ack("a", held) }, want: nil, committed: 4},
		{name: "acks a part", before: func(f *consumetest.Fixture, held []consumetest.Received) { f.Ack("a", held[:2]) }, want: []queue.Offset{2}, committed: 3},
		{
			name: "extends",
			before: func(f *consumetest.Fixture, held []consumetest.Received) {
				errs, err := f.Service.Extend(context.Background(), "a", "sub", consumetest.Receipts(held), time.Minute)
				f.WantNoErrors("extend", errs, err)
			},
			want:      nil,
			committed: 0,
		},
		{
			name: "releases one",
			before: func(f *consumetest.Fixture, held []consumetest.Received) {
				f.Release("a", held[3:], consume.ReleaseOptions{})
			},
			want:      []queue.Offset{0, 3},
			committed: 1,
		},
		{
			name:      "is taken over by another",
			before:    func(f *consumetest.Fixture, _ []consumetest.Received) { f.Claim("a", 1) },
			want:      []queue.Offset{1, 2},
			committed: 0,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, nil)
			f.Add(m.Open[0], false, consumetest.Numbered(4)...)
			held := f.Claim("a", 4)
			f.Advance(30 * time.Second)
			store := &beforeClaimStore{Store: f.Meta}
			deps := f.DepsOn(f.Meta, f.Blob)
			deps.Meta = store
			ours := consume.New(deps)
			f.UseBareProcess()
			theirs := f.Service
			store.hook = func() {
				f.Service = theirs
				tc.before(f, held)
				f.Service = ours
			}
			f.Service = ours
			got := f.Claim("a", 10)
			consumetest.WantOffsets(t, "claim", got, tc.want...)
			if len(got) > 0 {
				f.Ack("a", got)
			}
			f.WantValidCursors(m)
			if cur := f.Cursor(m, m.Open[0]); cur.Committed != tc.committed {
				t.Errorf("cursor = %+v, want Committed = %d", cur, tc.committed)
			}
		})
	}
}

// beforeClaimStore calls a hook before the first claim update.
type beforeClaimStore struct {
	meta.Store
	hook func()
}

func (i *beforeClaimStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if hook := i.hook; hook != nil && op.Name() == "take" {
		i.hook = nil
		hook()
	}
	return i.Store.Apply(ctx, op)
}

// keyTracker tracks the keys that consumers hold, from a claim's response until just before its ack.
type keyTracker struct {
	t    *testing.T
	mu   sync.Mutex // guards what follows
	held map[string]int
	next map[string]int
	done int
}

// take checks that no other consumer holds one of the keys, and that each key continues where it left off.
func (h *keyTracker) take(who int, ms []consumetest.Received) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range ms {
		key := string(consumetest.KeyOf(m.Body))
		if other, ok := h.held[key]; ok && other != who {
			h.t.Errorf("%s was delivered to consumer %d while consumer %d holds its key", m.Body, who, other)
		}
		h.held[key] = who
		if want := fmt.Sprintf("%s%d", key, h.next[key]); m.Body != want {
			h.t.Errorf("got %s, want %s", m.Body, want)
		}
		h.next[key]++
	}
}

func (h *keyTracker) drop(ms []consumetest.Received) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range ms {
		delete(h.held, string(consumetest.KeyOf(m.Body)))
	}
	h.done += len(ms)
}

func (h *keyTracker) finished(n int) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.done >= n || h.t.Failed()
}

// Consumers in three processes claim and acknowledge concurrently across a split, with and without leaves.
func TestConcurrentConsumersKeepKeyOrder(t *testing.T) {
	t.Run("one record", func(t *testing.T) { faketime.Test(t, func(t *testing.T) { runKeyedConsumers(t, 0) }) })
	t.Run("leaves", func(t *testing.T) { faketime.Test(t, func(t *testing.T) { runKeyedConsumers(t, 20) }) })
}

func runKeyedConsumers(t *testing.T, bytes int) {
	const keys, rounds, consumers = 12, 60, 6
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = bytes }})
	m, _ := f.CreateOrdered(nil)
	f.Put(m.Subscriptions["sub"])
	for i := range rounds {
		list := ""
		for k := range keys {
			list += fmt.Sprintf("%c%d ", 'a'+k, i)
		}
		if i == rounds/2 {
			m = publish(f, splitSegment(f, m, m.Open[0]))
		}
		f.Send(m, list)
	}
	hand := &keyTracker{t: t, held: make(map[string]int), next: make(map[string]int)}
	var services []*consume.Service
	for range 3 {
		f.Restart()
		services = append(services, f.Service)
	}
	var wg sync.WaitGroup
	for who := range consumers {
		svc := services[who%len(services)]
		wg.Go(func() {
			for !hand.finished(keys * rounds) {
				got, err := svc.Claim(context.Background(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1 + who})
				if err != nil {
					if !queue.Is(err, queue.KindThrottled) { // too many consumers at once
						t.Error(err)
					}
					continue
				}
				ms := consumetest.Messages(t, got.Deliveries)
				hand.take(who, ms)
				hand.drop(ms)
				if len(ms) == 0 {
					time.Sleep(time.Millisecond) // lets the bubble's clock advance for consumers that back off
					continue
				}
				if errs, err := svc.Ack(context.Background(), "a", "sub", consumetest.Receipts(ms)); err != nil || errs[0] != nil {
					t.Errorf("ack: %v, %v", errs, err)
				}
			}
		})
	}
	wg.Wait()
}

// While one consumer acknowledges the last messages in a key's leaves, other claims move new messages of that key to a
// leaf. The chain must stay marked, or later messages would overtake them.
func TestChainMarkSurvivesAConcurrentSplit(t *testing.T) {
	moved := 0
	for at, calls := 1, 1; at <= calls; at++ {
		f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 20 }})
		m, seg := f.CreateOrdered(nil)
		leaves := func() (n int) {
			for _, err := range meta.Items(t.Context(), f.Bare, record.AllLeaves(m.Subscriptions["sub"].ID, seg.ID)) {
				if err != nil {
					t.Fatal(err)
				}
				n++
			}
			return n
		}
		f.AddKeys(seg, false, "a0 w0 a1 x0 a2 y0 a3 z0")
		last := f.Claim("a", 1)
		f.Claim("a", 10)
		f.Claim("a", 1) // moves the key to a leaf
		for range 3 {
			f.Ack("a", last)
			last = f.Claim("a", 1)
		}
		if leaves() == 0 || len(last) != 1 || last[0].Body != "a3" {
			t.Fatalf("got %d leaves and %v, want some leaves and a3", leaves(), last)
		}
		meanwhile := func(context.Context) {
			f.AddKeys(seg, false, "a4 b0 a5 c0 a6 d0 a7 e0")
			before := leaves()
			for range 3 {
				f.Claim("a", 5)
			}
			moved += max(0, leaves()-before)
		}
		plan := fault.NewPlan(fault.Options{Before: meanwhile}, fault.Rule{Nth: at, Fault: fault.Delay})
		d := f.Deps
		d.Meta = fault.Meta(f.Bare, plan)
		if errs, err := consume.New(d).Ack(t.Context(), "a", "sub", consumetest.Receipts(last)); err != nil || errs[0] != nil {
			t.Fatal(errs, err)
		}
		calls = len(plan.Calls())
		if err := f.CheckCursor(m, seg); err != nil {
			t.Errorf("at call %d of %d: %v", at, calls, err)
		}
	}
	if moved == 0 {
		t.Error("no message moved to a leaf during the ack, want some")
	}
}

// contendedStore lets another process claim a message before each of the first few claim updates, so that those
// conflict.
type contendedStore struct {
	meta.Store
	f     *consumetest.Fixture
	times int
}

func (b *contendedStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if op.Name() == "take" && b.times > 0 {
		b.times--
		ours := b.f.Service
		b.f.UseBareProcess()
		b.f.Claim("a", 1)
		b.f.Service = ours
	}
	return b.Store.Apply(ctx, op)
}

// Repeated conflicts count as contention. A backlog, a single conflict or a full table does not.
func TestContentionRequestsARebalance(t *testing.T) {
	for _, row := range []struct {
		name      string
		conflicts int
		fault     string // the op that is throttled
		want      int64
	}{
		{name: "a backlog", want: 0},
		{name: "one conflict", conflicts: 1, want: 0},
		{name: "many conflicts", conflicts: 4, want: 1},
		{name: "claims in a full table", fault: "take", want: 0},
		{name: "acks in a full table", fault: "settle", want: 0},
	} {
		t.Run(row.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				plan := fault.NewPlan(fault.Options{})
				if row.fault != "" {
					plan = fault.NewPlan(fault.Options{}, fault.Rule{Op: row.fault, Fault: fault.Throttle})
				}
				store := &contendedStore{times: row.conflicts}
				f := consumetest.New(t, consumetest.Options{Plan: plan, Change: func(d *consume.Deps) { store.Store, d.Meta = d.Meta, store }})
				store.f = f
				m := f.CreateTopic("a", 1, nil)
				f.Add(m.Open[0], false, consumetest.Numbered(1000)...)
				got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
				if err == nil {
					_, _ = f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(consumetest.Messages(t, got.Deliveries)))
				}
				if n := f.Registry.Rebalances.Load(); n != row.want {
					t.Errorf("got %d rebalance requests, want %d", n, row.want)
				}
			})
		})
	}
}

// hotCursorStore throttles the partition of each op with the given name.
type hotCursorStore struct {
	meta.Store
	op string
}

func (s *hotCursorStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if op.Name() == s.op {
		return meta.Result{}, errHot(op)
	}
	return s.Store.Apply(ctx, op)
}

func errHot(op meta.Op) error {
	return &queue.Error{Op: "test", Kind: queue.KindThrottled, Err: &meta.HotPartition{PK: op.Target().PK}}
}

func TestThrottledCursorIsReportedIfItFillsItsPartition(t *testing.T) {
	for name, row := range map[string]struct {
		op              string
		rate, claimSize int
		want            int64
	}{
		"claims":        {"take", 200, 1, 1},
		"acks":          {"settle", 200, 1, 1},
		"supplied acks": {"commit", 200, 1, 1},
		"few messages":  {"take", 50, 1, 0},
		"large claims":  {"take", 200, 10, 0},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				store := &hotCursorStore{}
				f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { store.Store, d.Meta = d.Meta, store }})
				seg := f.CreateTopic("a", 1, nil).Open[0]
				f.Add(seg, false, consumetest.Numbered(row.claimSize)...)
				receipts := consumetest.Receipts(f.Claim("a", row.claimSize))
				store.op = row.op
				for range 2 { // the first time only begins the measurement
					f.Add(seg, false, consumetest.Numbered(row.rate)...)
					f.Advance(time.Second)
					switch row.op {
					case "take":
						_, _ = f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
					case "commit":
						_, _ = f.Service.AckWith(t.Context(), "a", "sub", receipts,
							commitWith(func(_ context.Context, _ *consume.Transaction, ops []meta.Op) ([]meta.Result, error) {
								return nil, errHot(ops[0])
							}))
					default:
						_, _ = f.Service.Ack(t.Context(), "a", "sub", receipts)
					}
				}
				if n := f.Registry.Rebalances.Load(); n != row.want {
					t.Errorf("got %d reports, want %d", n, row.want)
				}
			})
		})
	}
}
