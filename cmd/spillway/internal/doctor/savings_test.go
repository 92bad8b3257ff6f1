package doctor_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// savingsOf returns the advice for a healthy stack with these settings, and checks that the stack still counts as healthy.
func savingsOf(t *testing.T, settings string, fromRelease bool) (message string) {
	t.Helper()
	f := healthy()
	f.Outputs, f.Stack.Value.FromRelease = map[string]string{"Settings": settings}, fromRelease
	for _, finding := range doctor.Examine(f) {
		if finding.Status != doctor.OK {
			t.Errorf("%s: got %+v, want only the status ok", settings, finding)
		}
		if finding.Check == "stack.cost" {
			message = finding.Message
		}
	}
	return message
}

func TestSavingsEndWithTheirCommand(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		settings    string
		fromRelease bool
		command     string
	}{
		{`{"recoveryDays":""}`, true, "spillway deploy --stack Spillway --set dashboard=false --set metrics=bulk --set pollPause=5s --set pollPauseAfter=0s --set recoveryDays=3"},
		{`{"dashboard":"true","metrics":"all"}`, false, "make deploy CONTEXT='-c pollPause=5s -c pollPauseAfter=0s -c recoveryDays=3 -c stack=Spillway'"},
		{`{"recoveryDays":"35","pollPause":"0s"}`, true, "spillway deploy --stack Spillway --set dashboard=false --set metrics=bulk"},
		{`{"table":"t","bucket":"b","metrics":"all"}`, true, "spillway deploy --stack Spillway --set dashboard=false --set pollPause=5s --set pollPauseAfter=0s"},
		{`{"dashboard":"false","metrics":"bulk","pollPause":"5s","recoveryDays":"3"}`, true, "spillway deploy --stack Spillway --set pollPauseAfter=0s"},
		{settings: `{"dashboard":"false","metrics":"bulk","pollPause":"5s","pollPauseAfter":"0s","recoveryDays":"3"}`},
		{settings: `{"preset":"lean"}`},
		{settings: ""}, // a stack that embeds the construct
	} {
		message := savingsOf(t, c.settings, c.fromRelease)
		if _, command, _ := strings.Cut(message, "run: "); command != c.command || c.command == "" && message != "" {
			t.Errorf("%s: got %q, want the command %q", c.settings, message, c.command)
		}
		if strings.Contains(message, "expires the older restore history") != strings.Contains(c.command, "recoveryDays") {
			t.Errorf("%s: want a warning exactly if the restore window would be shorter: %s", c.settings, message)
		}
	}
}

func TestSavingsMatchTheCostModel(t *testing.T) {
	t.Parallel()
	var estimator cost.Estimator
	bill := func(s preset.Settings, rate float64) *cost.Bill {
		b, err := estimator.Of(t.Context(), cost.Workload{
			Batch: 1, Size: 1000, Segments: 1, Groups: 1, Workers: 1, Rate: rate, Keep: time.Hour,
			Stack: cost.StackOf(s), RecoveryDays: s.RecoveryDays,
		})
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	before, after := preset.Defaults(preset.Standard), preset.NewStack(preset.Standard)
	noDashboard := before
	noDashboard.Dashboard = false
	old, between, cheap := bill(before, 1), bill(noDashboard, 1), bill(after, 1)
	latePause := after
	latePause.PollPauseAfter = before.PollPauseAfter
	message := savingsOf(t, "{}", true)
	for _, want := range []string{
		fmt.Sprintf("$%.2f a month without the dashboard", old.Idle.Total-between.Idle.Total),
		fmt.Sprintf("$%.2f a month or more with bulk metrics", between.Idle.Total-cheap.Idle.Total),
		fmt.Sprintf("$%.0f a month for each idle worker", old.Waiting.IdleWorker-cheap.Waiting.IdleWorker),
		fmt.Sprintf("$%.0f a month for each worker that gets a message a minute", bill(latePause, 1.0/60).Waiting.Monthly-bill(after, 1.0/60).Waiting.Monthly),
		fmt.Sprintf("up to %g seconds", after.PollPause.Seconds()),
		fmt.Sprintf("%d%% of the cost of deleted objects", 100*(before.RecoveryDays-after.RecoveryDays)/before.RecoveryDays),
		fmt.Sprintf("%d days instead of %d", after.RecoveryDays, before.RecoveryDays),
	} {
		if !strings.Contains(message, want) {
			t.Errorf("want %q in: %s", want, message)
		}
	}
}
