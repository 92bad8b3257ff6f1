package compact_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func (r *rig) sweep() int {
	r.t.Helper()
	n, err := r.compactor(r.meta, r.blob).Sweep(r.t.Context())
	if err != nil {
		r.t.Fatal(err)
	}
	return n
}

func large(n int) []produce.Message { return sized(n, 9000) }

func sized(n, size int) (out []produce.Message) {
	for i := range n {
		out = append(out, produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: bytes.Repeat([]byte{'y'}, size)})
	}
	return out
}

// TestOrphans: whatever a produce call or an edit leaves when it dies at any of its steps is removed in
// the end, and what is referred to is not.
func TestOrphans(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newRig(t)
		r.create("one", topics.Config{})
		r.create("two", topics.Config{MinSegments: 2})
		r.create("late", topics.Config{DefaultDelay: 100 * time.Hour, MaxDelay: 1000 * time.Hour})
		r.send("two", large(4)...)
		r.send("late", large(3)...)
		sys := r.system(fault.Meta(r.meta, plan), fault.Blob(r.blob, plan), r.clock)
		for _, topic := range []string{"one", "late"} {
			_, _ = sys.Produce.Produce(t.Context(), produce.Request{Topic: topic, Messages: large(2)})
		}
		for _, topic := range []string{"two", "late"} { // payload records
			_, _ = sys.Produce.Produce(t.Context(), produce.Request{Topic: topic, Messages: sized(4, 100)})
		}
		listed, _, err := r.sys.Delay.List(t.Context(), "late", delay.ListOptions{Limit: 1})
		if err != nil {
			t.Fatal(err)
		}
		body, wait := bytes.Repeat([]byte{'z'}, 9000), 50*time.Hour
		_, _ = sys.Delay.Edit(t.Context(), "late", listed[0].ID, delay.Edit{Body: &body})
		_, _ = sys.Delay.Edit(t.Context(), "late", listed[0].ID, delay.Edit{Delay: &wait})
		plan.Heal()
		r.pass(3 * time.Hour)
		r.settle()
		r.sweep()
		r.settle() // what has lost a part of its owners
		r.audit()
		if n := r.sweep(); n != 0 {
			t.Errorf("a sweep at once after another removed %d", n)
		}
	})
}

// TestHalfCall: a call that dies between two segments leaves bytes that have fewer owners than their refs
// say. They stay while they have any, and go after that.
func TestHalfCall(t *testing.T) {
	for name, size := range map[string]int{"object": 9000, "payload record": 300} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.target = 1_000
			m := r.create("two", topics.Config{MinSegments: 2})
			// Which of the two appends comes first is left to chance, and the crash may be of both.
			for rolled := false; !rolled; {
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 2, Fault: fault.CrashBefore})
				sys := r.system(fault.Meta(r.meta, plan), r.blob, r.clock)
				_, _ = sys.Produce.Produce(t.Context(), produce.Request{Topic: "two", Messages: sized(4, size)})
				for _, seg := range m.Open {
					rolled = rolled || len(r.query(record.HeadPK(seg.ID))) > 1
				}
			}
			want := r.read("two")
			r.pass(3 * time.Hour)
			r.sweep()
			r.same("swept", r.read("two"), want)
			if len(m.Open) != 2 || len(want) == 0 {
				t.Fatal(len(m.Open), len(want))
			}
			r.note("two")
			r.settle()
			r.same("in the end", r.read("two"), want)
			r.audit()
		})
	}
}

// TestHeldUpload: a submission that dies after it took hold of its upload keeps the upload for a time, and
// not for ever; one that got through keeps it.
func TestHeldUpload(t *testing.T) {
	r := newRig(t)
	m := r.create("one", topics.Config{MinSegments: 2})
	submit := func(name string, fail bool) {
		key := "uploads/" + string(m.ID()) + "/" + name
		if _, err := r.blob.Put(t.Context(), key, strings.NewReader("body"), blob.Expected{Size: 4}); err != nil {
			t.Fatal(err)
		}
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: fault.CrashBefore})
		if !fail {
			plan.Heal()
		}
		sys := r.system(fault.Meta(r.meta, plan), r.blob, r.clock)
		_, err := sys.Produce.References(t.Context(), produce.ReferencesRequest{Topic: "one", References: []produce.Reference{{Object: key, Key: []byte(name)}}})
		if !fail && err != nil {
			t.Fatal(err)
		}
	}
	submit("a", false)
	submit("b", true)
	want := r.read("one")
	r.pass(23 * time.Hour)
	r.sweep()
	if len(r.objects()) != 2 {
		t.Error("an upload went before its time")
	}
	r.pass(12 * time.Hour)
	r.sweep()
	r.settle()
	if got := r.objects(); len(got) != 1 {
		t.Errorf("left are %v", got)
	}
	r.same("after the sweep", r.read("one"), want)
	r.audit()
}

// TestSweepLooksOnce: what was judged once is not looked for again: neither are its segments read, nor the
// pages from before what has come of age.
func TestSweepLooksOnce(t *testing.T) {
	r := newRig(t)
	r.create("one", topics.Config{})
	r.fill("one", 400, 0)
	r.pass(3 * time.Hour)
	cost := func() meter.Snapshot {
		m := meter.New()
		if _, err := r.compactor(m.Meta(r.meta), m.Blob(r.blob)).Sweep(t.Context()); err != nil {
			t.Fatal(err)
		}
		return m.Snapshot()
	}
	first := cost()
	if first.Ops("touch") != 1 {
		t.Errorf("the first sweep costs\n%s", first)
	}
	if got := cost(); got.Total().Calls != 1 {
		t.Errorf("a sweep at once after another costs\n%s", got)
	}
	r.pass(7 * time.Hour)
	if got := cost(); got.Ops("touch") != 0 || got.Ops("query") > 1+record.PayloadShards || got.Ops("get") != 0 {
		t.Errorf("a sweep over nothing new costs\n%s", got)
	}
	r.fill("one", 40, 0)
	r.pass(7 * time.Hour)
	if got := cost(); got.Ops("touch") != 1 || got.Ops("query") > 1+record.PayloadShards+8 {
		t.Errorf("a sweep over little that is new costs\n%s", got)
	}
}

// TestSweepBetweenCommits: each sweep begins with what was stored since the last one. Wherever that is among the commits of a
// page, and however far the writers' clocks are from the store's, nothing that is referred to is deleted.
func TestSweepBetweenCommits(t *testing.T) {
	for name, size := range map[string]int{"object": 9000, "payload record": 100} {
		for _, behind := range []time.Duration{0, 10 * time.Minute} {
			t.Run(fmt.Sprintf("%s, clock %v behind", name, behind), func(t *testing.T) {
				r := newRig(t)
				r.create("one", topics.Config{})
				writer := r.system(r.meta, r.blob, func() time.Time { return r.clock().Add(-behind) })
				for range 2*queue.RollRefs + 2 {
					if _, err := writer.Produce.Produce(t.Context(), produce.Request{Topic: "one", Messages: sized(1, size)}); err != nil {
						t.Fatal(err)
					}
					r.pass(7 * time.Hour)
					if n := r.sweep(); n != 0 {
						t.Fatalf("a sweep deleted %d", n)
					}
				}
				if n := len(r.read("one")); n != 2*queue.RollRefs+2 {
					t.Errorf("%d messages are left", n)
				}
				r.audit()
			})
		}
	}
}

// TestSlowCommit: a writer that stalls between its put and its commit, for no longer than a commit may be tried, keeps its object
// while others sweep.
func TestSlowCommit(t *testing.T) {
	for _, stall := range []time.Duration{time.Minute, 5 * time.Minute, queue.MaxCommitDelay - time.Minute} {
		r := newRig(t)
		r.create("one", topics.Config{})
		slow := &held{Store: r.meta, while: func() { r.pass(stall); r.sweep() }}
		got, err := r.system(slow, r.blob, r.clock).Produce.Produce(t.Context(), produce.Request{Topic: "one", Messages: large(1)})
		if err == nil {
			err = got.Runs[0].Err
		}
		if err != nil || !slow.met || len(r.read("one")) != 1 {
			t.Errorf("a commit that took %v: %v, and %d messages can be read", stall, err, len(r.read("one")))
		}
		r.audit()
	}
}

// TestSweepAfterMerge: what stays where it is when its page is merged with an older one is found by the next sweep.
func TestSweepAfterMerge(t *testing.T) {
	r := newRig(t)
	r.create("one", topics.Config{})
	for day := range 4 {
		r.send("one", sized(1, int(r.target)*3/4)...) // not worth moving
		for range queue.RollRefs - 1 {
			r.send("one", sized(1, 1000)...)
		}
		r.pass(3 * time.Hour)
		r.note("one")
		if got := r.run(); day%2 == 1 && got.NewPages >= got.Pages {
			t.Fatalf("no pages were merged: %+v", got)
		}
		want := r.read("one")
		r.pass(6 * time.Hour)
		r.sweep()
		r.same("after a sweep", r.read("one"), want)
	}
	r.settle()
	r.audit()
}

// TestLateCommit: a writer that stalls between its put and its commit until its object is swept must not
// commit any more.
func TestLateCommit(t *testing.T) {
	r := newRig(t)
	r.create("one", topics.Config{})
	r.send("one", large(1)...)
	want := r.read("one")
	slow := &held{Store: r.meta}
	slow.while = func() {
		r.pass(3 * time.Hour)
		if n := r.sweep(); n != 1 {
			t.Errorf("swept %d objects, want the stalled writer's", n)
		}
	}
	got, err := r.system(slow, r.blob, r.clock).Produce.Produce(t.Context(), produce.Request{Topic: "one", Messages: large(1)})
	if err == nil {
		err = got.Runs[0].Err
	}
	if !queue.Is(err, queue.KindUnavailable) || !slow.met {
		t.Errorf("the late commit ended with %v", err)
	}
	r.same("after it", r.read("one"), want)
	r.audit()
}
