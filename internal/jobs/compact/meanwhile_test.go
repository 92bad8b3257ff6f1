package compact_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// TestSubmittedDuringASweep: an upload is submitted at whichever store call of the sweep that is about to delete it. If that
// succeeds, the message can be read.
func TestSubmittedDuringASweep(t *testing.T) {
	submitted := 0
	for at, calls := 1, 1; at <= calls; at++ {
		r := newRig(t)
		r.create("one", topics.Config{})
		upload := r.upload("one", "body")
		r.pass(25 * time.Hour)
		var err error
		submit := func(context.Context) { err = r.submit("one", upload) }
		plan := fault.NewPlan(fault.Options{Before: submit}, fault.Rule{Nth: at, Fault: fault.Delay})
		if _, err := r.compactor(fault.Meta(r.meta, plan), r.blob).Sweep(t.Context()); err != nil {
			t.Fatal(err)
		}
		calls = len(plan.Calls())
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			t.Errorf("at call %d: %v", at, err)
		}
		r.settle()
		if err == nil {
			submitted++
			if n := len(r.read("one")); n != 1 {
				t.Errorf("an upload submitted at call %d of %d is gone", at, calls)
			}
		}
		r.audit()
	}
	if submitted < 3 {
		t.Errorf("%d submissions succeeded", submitted)
	}
}
