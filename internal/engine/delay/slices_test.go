package delay

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// backlog puts entries of one message each, for three keys in turn, and lets all become due. It gives their ids.
func (r *rig) backlog(t tester, n int) []queue.DelayedID {
	t.Helper()
	var ids []queue.DelayedID
	start := r.millis()
	for i := range n {
		slot := queue.Slot(i % 3 * queue.Slots / 3)
		ids = append(ids, r.put(t, group{visible: start.Add(time.Duration(i+1) * time.Millisecond), slots: []queue.Slot{slot}, name: fmt.Sprintf("m%04d", i)})...)
	}
	r.pass(time.Hour)
	return ids
}

// wantInOrder checks that the segments hold n messages, each once and those of a key by their visible time.
func (r *rig) wantInOrder(t tester, n int) {
	t.Helper()
	last, seen := make(map[queue.Slot]promotedMessage), make(map[string]bool)
	for _, m := range r.contents(t) { // predecessors come before their successors
		if before := last[m.slot]; before.visible > m.visible || seen[m.body] {
			t.Errorf("%s follows %s, or is there twice", m.body, before.body)
		}
		last[m.slot], seen[m.body] = m, true
	}
	if len(seen) != n {
		t.Errorf("%d messages, want %d", len(seen), n)
	}
}

// What is due first comes first, and a call neither promotes nor reads much more than it was asked for.
func TestPromoteInSlices(t *testing.T) {
	r := newRig(t, delayedTopic(1))
	const n = 1000
	r.backlog(t, n)
	for total, want := 0, 10; total < n; want *= 3 {
		before := r.meter.Snapshot()
		got, next, err := r.Promote(t.Context(), r.open(t), r.millis(), want)
		if total += got; err != nil || got < min(want, n-total) || got > want+fullLook+firstLook || isDue(next, r.millis()) != (total < n) {
			t.Errorf("want %d: promoted %d, %d together, next %v, %v", want, got, total, next, err)
		}
		// For each full look one query, one head and one transaction; and the first look, and the map's two reads.
		if calls := int(r.meter.Snapshot().Sub(before).Calls()); calls > 3*(got/fullLook+1)+3 {
			t.Errorf("want %d: %d calls for %d messages", want, calls, got)
		}
		r.wantInOrder(t, total)
	}
}

// Whatever call of a slice fails, in whatever way, and whoever goes on: nothing is lost, doubled or out of order.
func TestSlicesAtEachFault(t *testing.T) {
	const n = 2*fullLook + 20
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newRig(t, delayedTopic(2))
		r.backlog(t, n)
		promote := func(s *Service) error {
			for {
				if _, next, err := s.Promote(t.Context(), r.open(t), r.millis(), 1); err != nil || !isDue(next, r.millis()) {
					return err
				}
			}
		}
		_ = promote(r.broken(plan))
		plan.Release()
		if err := promote(r.next()); err != nil {
			t.Fatal(err)
		}
		r.wantInOrder(t, n)
		if left := r.entries(t); left != 0 {
			t.Errorf("%d entries left", left)
		}
	}, everyFault()...)
}

// Between two slices a segment is split, messages are cancelled, and one is moved behind all others.
func TestChangesBetweenSlices(t *testing.T) {
	r := newRig(t, delayedTopic(1))
	const n = 3 * fullLook
	ids := r.backlog(t, n)
	m := r.open(t)
	for _, last := range []int{n - 1, n - 40} {
		if _, next, err := r.Promote(t.Context(), m, r.millis(), 1); err != nil || !isDue(next, r.millis()) {
			t.Fatal(next, err)
		}
		wantCode(t, r.Cancel(t.Context(), topicName, ids[0]), queue.CodeAlreadyPromoted)
		if err := r.Cancel(t.Context(), topicName, ids[last]); err != nil {
			t.Error(err)
		}
		if _, err := r.Edit(t.Context(), topicName, ids[last-1], Edit{Delay: ptr(time.Hour - time.Second)}); err != nil {
			t.Error(err)
		}
		r.pass(time.Millisecond) // segments are listed by their time
		r.split(t, r.open(t).Open[0])
	}
	if _, next, err := r.Promote(t.Context(), m, r.millis(), all); err != nil || next != 0 {
		t.Fatal(next, err)
	}
	r.wantInOrder(t, n-2)
}

// In a process with a background, what a call leaves is promoted beside it, on each topic.
func TestPromoteLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, delayedTopic(1))
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			r.PromoteRemaining(ctx)
		}()
		const n = 1000
		r.backlog(t, n)
		synctest.Wait()
		if got, _, err := r.Promote(t.Context(), r.open(t), r.millis(), 1); err != nil || got > n/2 {
			t.Errorf("the call itself promoted %d, %v", got, err)
		}
		synctest.Wait()
		r.wantInOrder(t, n)
		stop()
		<-ended
	})
}

// slow is a store whose transactions take a second, so that the backstop has to leave a topic for others.
type slow struct {
	meta.Store
	r *rig
}

func (s slow) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.r.pass(time.Second)
	return s.Store.Transact(ctx, ops)
}

// The backstop stays with no topic for long, and ends when nothing is due anywhere. What is damaged is passed over.
func TestBackstopTakesTurns(t *testing.T) {
	r := newRig(t, delayedTopic(1))
	const n = 12 * fullLook
	ids := r.backlog(t, n)
	r.edit(t, ids[0], func(d *record.Delayed) { d.Slots = append(d.Slots, 9) })
	s := r.on(slow{r.store, r}, r.blobs)
	m := r.open(t)
	got, next, err := s.backstop(t.Context(), m.ID(), topicName)
	wantCode(t, err, queue.CodeCorrupt)
	if got == 0 || got >= n-1 || !isDue(next, r.millis()) {
		t.Errorf("its first turn promoted %d, next %v", got, next)
	}
	r.edit(t, ids[0], func(d *record.Delayed) { d.Slots = d.Slots[:1] })
	more, next, err := s.PromoteAll(t.Context())
	if got+more != n || next != 0 || err != nil {
		t.Errorf("promoted %d and %d of %d, next %v, %v", got, more, n, next, err)
	}
}

// A producer appends between the look at a head and the transaction that takes its tail for empty.
func TestPromoteBesideAProducer(t *testing.T) {
	r := newRig(t, delayedTopic(1))
	const n = fullLook
	r.backlog(t, n)
	seg := r.open(t).Open[0]
	produce := func(context.Context) {
		ref := record.Ref{Kind: record.RefPayload, ID: r.IDs.Nonce(), Object: r.object(t, "x"), Len: 1, Count: 1, Bytes: 1, Slot: 1, Created: r.millis()}
		op := record.Append{Segment: seg.ID, Epoch: seg.Epoch, Refs: []record.Ref{ref}, At: r.millis()}
		op.Buckets[0] = 1
		if _, err := r.store.Apply(t.Context(), op); err != nil {
			t.Error(err)
		}
	}
	plan := fault.NewPlan(fault.Options{Before: produce}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.Delay})
	if got, next, err := r.broken(plan).Promote(t.Context(), r.open(t), r.millis(), all); got != n || next != 0 || err != nil {
		t.Errorf("promoted %d, next %v, %v", got, next, err)
	}
	if len(plan.Fired()) != 1 {
		t.Error("nobody produced")
	}
	r.wantInOrder(t, n+1)
}
