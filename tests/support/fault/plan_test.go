package fault_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestTrace(t *testing.T) {
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Nth: 2, Fault: fault.FailAfter})
	s := fault.Meta(memmeta.New(t), plan)
	_ = create(t.Context(), s, "a")
	_ = create(t.Context(), s, "a")
	_, _ = s.Get(t.Context(), record.NameKey("b"))
	want := []string{
		`step 1 put name n a: NO FAULT: ok`,
		`step 2 put name n a: FAIL AFTER: put name "n a": outcome unknown: injected at step 2: fail after (the store returned: put name "n a": condition failed: exists)`,
		`step 3 get n b: `,
		`0 calls after the crash, 0 still in flight`,
	}
	got := strings.Split(plan.Trace(), "\n")
	for i, w := range want {
		if !strings.HasPrefix(got[i], w) {
			t.Errorf("line %d:\n%s\nwant\n%s", i, got[i], w)
		}
	}
	if fired := plan.Fired(); len(fired) != 1 || fired[0].Step != 2 {
		t.Errorf("fired: %v", fired)
	}
}

func TestConcurrentUse(t *testing.T) {
	var rules []fault.Rule
	for i, f := range []fault.Fault{fault.FailBefore, fault.FailAfter, fault.Late} {
		rules = append(rules, fault.Rule{Op: "put name", Nth: 10 + 50*i, Times: 40, Fault: f})
	}
	plan := fault.NewPlan(fault.Options{}, rules...)
	bare := memmeta.New(t)
	s := fault.Meta(bare, plan)
	const workers, each = 8, 40
	done := make(chan struct{})
	var helpers, wg sync.WaitGroup
	helpers.Go(func() {
		for {
			select {
			case <-done:
				return
			//checks:realtime the test passes however often the plan is released
			case <-time.After(time.Millisecond):
				plan.Release()
				_ = plan.Trace()
			}
		}
	})
	acked := make([][]string, workers)
	for w := range workers {
		wg.Go(func() {
			for i := range each {
				n := fmt.Sprintf("%d.%d", w, i)
				switch err := create(t.Context(), s, n); {
				case err == nil:
					acked[w] = append(acked[w], n)
				case !queue.Is(err, queue.KindUnavailable) && !queue.Is(err, queue.KindOutcomeUnknown):
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	close(done)
	helpers.Wait()
	for _, names := range acked {
		for _, n := range names {
			if !exists(t, bare, n) {
				t.Errorf("%s was acknowledged but is missing", n)
			}
		}
	}
	if n := len(plan.Calls()); n != workers*each {
		t.Errorf("got %d steps, want %d", n, workers*each)
	}
}
