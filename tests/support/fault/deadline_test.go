package fault_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestFaultsUseUpTheTimeOfARequest(t *testing.T) {
	const timeout = 20 * time.Second
	for f, want := range map[fault.Fault]struct {
		err, nextErr queue.Code
		stored       bool
		took         time.Duration
	}{
		fault.TimeUpBefore: {queue.CodeCanceled, queue.CodeCanceled, false, timeout + time.Millisecond},
		fault.TimeUpAfter:  {queue.CodeOutcomeUnknown, queue.CodeCanceled, true, timeout + time.Millisecond},
		fault.TimeShort:    {"", "", true, timeout - time.Second},
	} {
		t.Run(f.String(), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				bare := memmeta.New(t)
				s := fault.Meta(bare, fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1, Fault: f}))
				began := time.Now()
				request, cancel := fault.WithTimeout(t.Context(), timeout)
				defer cancel()
				if err := create(request, s, "a"); codeOf(err) != want.err || exists(t, bare, "a") != want.stored {
					t.Errorf("got error %v and stored %t, want %+v", err, exists(t, bare, "a"), want)
				}
				if err := create(request, s, "b"); codeOf(err) != want.nextErr {
					t.Errorf("the request's next call: got error %v, want code %q", err, want.nextErr)
				}
				if err := create(context.WithoutCancel(request), s, "c"); err != nil {
					t.Errorf("a detached call: %v", err)
				}
				if took := time.Since(began); took != want.took {
					t.Errorf("took %s, want %s", took, want.took)
				}
			})
		})
	}
}

func codeOf(err error) queue.Code {
	if err == nil {
		return ""
	}
	return queue.CodeOf(err)
}

func TestStallHoldsUpConcurrentCalls(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := fault.Meta(memmeta.New(t), fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1, Fault: fault.TimeUpBefore}))
		request, cancel := fault.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		first := make(chan error)
		go func() { first <- create(context.WithoutCancel(request), s, "a") }()
		time.Sleep(time.Second)
		if err := create(request, s, "b"); !queue.Is(err, queue.KindCanceled) {
			t.Errorf("a call during the stall: got error %v, want Canceled", err)
		}
		if err := <-first; err != nil {
			t.Errorf("the detached call that began the stall: %v", err)
		}
	})
}

func TestEachStepUsesUpOnlyTheTimeOfRequests(t *testing.T) {
	var seen []string
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		faketime.Test(t, func(t *testing.T) {
			s := fault.Meta(memmeta.New(t), plan)
			_ = create(t.Context(), s, "a")
			request, cancel := fault.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, _ = s.Get(request, name("a").Key())
			_ = create(request, s, "b")
		})
		for _, c := range plan.Fired() {
			seen = append(seen, fmt.Sprint(c.Step, " ", c.Fault))
		}
	}, fault.TimeUpBefore, fault.TimeUpAfter, fault.TimeShort)
	wantRuns(t, seen, "2 time up before", "2 time short", "3 time up before", "3 time up after", "3 time short")
}
