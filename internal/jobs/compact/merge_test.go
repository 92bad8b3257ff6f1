package compact_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// commits makes calls of n messages of so many bytes, with keys for all segments.
func (r *rig) commits(topic string, calls, n, size int) {
	r.t.Helper()
	for i := range calls {
		msgs := make([]produce.Message, n)
		for j := range msgs {
			msgs[j] = produce.Message{Key: fmt.Appendf(nil, "k%d", i*n+j), Body: bytes.Repeat([]byte{byte(i), byte(j)}, size/2)}
		}
		r.send(topic, msgs...)
	}
}

// TestCopiedTwice: a topic whose calls have one message ends as objects of full size, and two more for each segment at most.
// Compactors come by while it is written. They copy small messages twice, and others once. All sizes are a fiftieth of the real
// ones.
func TestCopiedTwice(t *testing.T) {
	const target, calls, segments = 8 << 20 / 50, 6000, 2
	for size, most := range map[int]float64{1000: 1, 400: 2} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			r := newRig(t)
			r.create("one", topics.Config{MinSegments: segments})
			m := meter.New()
			s := r.tuned(m.Meta(r.meta), m.Blob(r.blob), compact.Tuning{TargetBytes: target, MaxRefs: 200})
			for range 20 {
				r.commits("one", calls/20, 1, size)
				r.pass(queue.CompactAge + 2*queue.ClockSlack)
				if _, err := s.Run(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			want := r.read("one")
			for range 4 {
				r.pass(queue.GracePeriod + queue.ClockSlack)
				if _, err := s.Run(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			r.same("one", r.read("one"), want)
			r.audit()
			stored := 0.0
			for _, key := range r.objects() {
				info, err := r.blob.Head(t.Context(), key)
				if err != nil {
					t.Fatal(err)
				}
				stored += float64(info.Size)
			}
			factor := float64(m.Snapshot().Row("put object").Bytes) / stored
			objects, bound := len(r.objects()), calls*size/target+2*segments
			t.Logf("%d calls of %d bytes: %d objects, at most %d; bytes were copied %.2f times", calls, size, objects, bound, factor)
			if objects > bound || objects < bound/3 || factor > most+0.01 {
				t.Errorf("%d objects, at most %d; bytes were copied %.2f times, at most %v", objects, bound, factor, most)
			}
		})
	}
}

// TestColdRead: history that was compacted is read by a twentieth of the requests, and with the times of AWS in a fifth of the
// time.
func TestColdRead(t *testing.T) {
	for _, n := range []int{1, 10} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t)
			r.target = 1 << 20
			r.create("one", topics.Config{})
			// So many pages of 32 refs fill 4 objects.
			pages := 4 * ((1<<20-1)/(queue.RollRefs*n*1000) + 1)
			r.commits("one", pages*queue.RollRefs, n, 1000)
			r.rollAll("one")
			cold := func() (int64, time.Duration) {
				m := meter.New()
				table := storetimes.NewTable(r.meta, storetimes.DynamoDB(), 1000, storetimes.NewSource(1, 1))
				bucket := storetimes.NewBucket(r.blob, storetimes.S3Standard(), storetimes.NewSource(1, 2))
				sys := r.system(m.Meta(table), m.Blob(bucket), r.clock)
				begin := time.Now()
				if got := len(r.readBy(sys, "one")); got != pages*queue.RollRefs*n {
					t.Fatalf("%d messages", got)
				}
				return m.Snapshot().Calls(), time.Since(begin)
			}
			calls, took := cold()
			r.pass(2 * queue.CompactAge)
			r.note("one")
			r.settle()
			fewer, faster := cold()
			t.Logf("calls of %d: %d requests in %v as written, %d in %v compacted", n, calls, took, fewer, faster)
			if calls < 20*fewer || took < 5*faster {
				t.Errorf("calls of %d: %d requests in %v as written, %d in %v compacted", n, calls, took, fewer, faster)
			}
			for _, key := range r.objects() {
				if !strings.HasPrefix(key, blob.PrefixSegments) {
					t.Errorf("%s was not merged", key)
				}
			}
		})
	}
}

// TestCrashAgain stops a compactor at each store call of a run that merges batches, and then the small objects that it made.
func TestCrashAgain(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newRig(t)
		r.create("one", topics.Config{})
		for range 3 {
			r.commits("one", 4, 1, 100)
			r.rollAll("one")
		}
		want := r.read("one")
		r.pass(queue.CompactAge + time.Minute)
		r.note("one")
		tuning := compact.Tuning{TargetBytes: 1000, MaxRefs: 4}
		s := r.tuned(fault.Meta(r.meta, plan), fault.Blob(r.blob, plan), tuning)
		got, _ := s.Run(t.Context())
		if len(plan.Fired()) == 0 && (got.Refs != 24 || got.Objects != 4) {
			t.Errorf("the scenario merges nothing again: %+v", got)
		}
		r.same("after the first run", r.read("one"), want)
		plan.Heal()
		other := r.tuned(r.meta, r.blob, tuning)
		for range 5 {
			r.pass(queue.GracePeriod + time.Minute)
			r.note("one")
			if _, err := other.Run(t.Context()); err != nil {
				t.Fatal(err)
			}
			r.same("after another came", r.read("one"), want)
		}
		r.audit()
	}, append(fault.DefaultFaults(), fault.Repeat)...)
}

// damaged are objects of which those that a compactor made are read wrongly.
type damaged struct{ blob.Store }

func (d damaged) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	if strings.HasPrefix(key, blob.PrefixSegments) {
		return nil, &queue.Error{Op: "read object", Subject: key, Kind: queue.KindCorrupt}
	}
	return d.Store.Get(ctx, key, span, dst)
}

// TestDamagedList: while it cannot be read what a merge has dropped, the object that lists it stays, though its topic was deleted.
// Other garbage goes.
func TestDamagedList(t *testing.T) {
	r := newRig(t)
	for _, name := range []string{"merged", "other"} {
		r.create(name, topics.Config{})
		r.fill(name, 300, 0)
	}
	r.pass(queue.CompactAge + time.Minute)
	r.note("merged")
	if got := r.run(); got.Objects == 0 {
		t.Fatalf("nothing was merged: %+v", got)
	}
	before := r.stored()
	for _, name := range []string{"merged", "other"} {
		if err := r.sys.Topics.Delete(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}
	for range 5 {
		r.pass(queue.GracePeriod + time.Minute)
		if _, err := r.compactor(r.meta, damaged{r.blob}).Run(t.Context()); !queue.Is(err, queue.KindCorrupt) {
			t.Fatalf("the list could be read: %v", err)
		}
	}
	if left := r.stored(); left == 0 || left >= before {
		t.Errorf("%d of %d objects are left", left, before)
	}
	r.settle()
	r.audit()
}
