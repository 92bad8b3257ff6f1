package fault_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// putUnlessDone writes the names in order, unless the name "done" exists.
func putUnlessDone(ctx context.Context, s meta.Store, names ...string) error {
	if _, err := s.Get(ctx, record.NameKey("done")); !queue.Is(err, queue.KindNotFound) {
		return err
	}
	for _, n := range names {
		if _, err := s.Apply(ctx, meta.Put{Record: name(n), Version: 1}); err != nil {
			return err
		}
	}
	return nil
}

// runName returns the name of an EachStep run without that of its test.
func runName(t *testing.T) string {
	_, sub, _ := strings.Cut(t.Name(), "/")
	return sub
}

func wantRuns(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("runs:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// The recovery marks the work as done before it does it, which no single fault reveals.
func TestEachStepFindsABugThatNeedsAnInterruptedRecovery(t *testing.T) {
	var lost []string
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		bare := memmeta.New(t)
		_ = putUnlessDone(t.Context(), fault.Meta(bare, plan), "data", "done")
		if err := plan.Recover(func(plan *fault.Plan) error {
			return putUnlessDone(t.Context(), fault.Meta(bare, plan), "done", "data")
		}); err != nil {
			t.Errorf("the last recovery failed: %v", err)
		}
		if _, err := bare.Get(t.Context(), record.NameKey("data")); err != nil {
			lost = append(lost, runName(t))
		}
	})
	wantRuns(t, lost,
		"step_1_get_n_done:_fail_before/recovery_step_2_put_name_n_done:_fail_after",
		"step_1_get_n_done:_fail_before/recovery_step_2_put_name_n_done:_crash_after",
		"step_1_get_n_done:_fail_before/recovery_step_3_put_name_n_data:_fail_before")
}

// The recovery's calls are always the same, so only the operation's writes distinguish the states.
func TestEachStepInterruptsOneRecoveryForEachState(t *testing.T) {
	var interrupted []string
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		bare := memmeta.New(t)
		_ = putUnlessDone(t.Context(), fault.Meta(bare, plan), "a", "b")
		attempts := 0
		_ = plan.Recover(func(plan *fault.Plan) error {
			attempts++
			return putUnlessDone(t.Context(), fault.Meta(bare, plan), "c")
		}, fault.CrashAfter)
		if attempts == 2 {
			interrupted = append(interrupted, strings.TrimSuffix(runName(t), "/recovery_step_2_put_name_n_c:_crash_after"))
		}
	}, append(fault.DefaultFaults(), fault.Late)...)
	wantRuns(t, interrupted,
		"clean", "step_1_get_n_done:_fail_before", "step_2_put_name_n_a:_fail_after", "step_2_put_name_n_a:_late", "step_3_put_name_n_b:_late")
}

func TestLateCallOfARecoveryArrivesAfterTheNextRecovery(t *testing.T) {
	var overwritten []string
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		bare := memmeta.New(t)
		_, _ = fault.Meta(bare, plan).Get(t.Context(), record.NameKey("a"))
		var last meta.Version
		_ = plan.Recover(func(plan *fault.Plan) error {
			last++
			_, err := fault.Meta(bare, plan).Apply(t.Context(), meta.Put{Record: name("a"), Version: last})
			return err
		}, fault.Late)
		if item, _ := bare.Get(t.Context(), record.NameKey("a")); item.Version != last {
			overwritten = append(overwritten, runName(t))
		}
	})
	wantRuns(t, overwritten, "clean/recovery_step_1_put_name_n_a:_late")
}
