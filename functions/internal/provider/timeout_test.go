package provider_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func renderedBy(trigger string) string {
	return "topics: {orders: {subscriptions: {render: {trigger: {" + trigger + "}}}}}"
}

func (d *deployment) hasTimeout(want time.Duration) {
	d.t.Helper()
	got, err := d.GetTrigger(d.t.Context(), "orders", "render")
	d.must(err)
	if got.Timeout != want.Seconds() {
		d.t.Errorf("the trigger's timeout is %v s, want %v", got.Timeout, want)
	}
}

func TestDeclaredTriggerTakesItsFunctionsTimeout(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		d.timeouts = map[string]trigger.FunctionTimeout{"late": {Timeout: 2 * time.Minute}}
		d.allowedAt = time.Now().Add(15 * time.Second)
		r := d.resource("Shop", "Topics", "SkipFunctionCheck")
		if notices := r.apply(renderedBy("function: late")); notices != "" {
			t.Errorf("got the notices %q", notices)
		}
		d.hasTimeout(130 * time.Second)

		d.timeouts["late"] = trigger.FunctionTimeout{Timeout: 5 * time.Minute}
		r.fail(renderedBy("function: late, batch: 2"))
		d.hasTimeout(130 * time.Second)
		r.apply(renderedBy("function: late, batch: 2"))
		d.hasTimeout(310 * time.Second)

		contains(t, r.apply(renderedBy("function: late, call-timeout: 1m")), "trigger orders/render: the function may run for 5m0s")
		contains(t, r.apply(renderedBy("function: late, mode: async, job-timeout: 1m")), "raise the job timeout")
	})
}

func TestUnreadableTimeoutIsReported(t *testing.T) {
	for name, c := range map[string]struct {
		flags       []string
		longestCall string
		want        time.Duration
	}{
		"checked":                 {want: 14 * time.Minute},
		"unchecked":               {flags: []string{"SkipFunctionCheck"}, want: 14 * time.Minute},
		"with a short dispatcher": {flags: []string{"SkipFunctionCheck"}, longestCall: "4m", want: 4 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				d.env = map[string]string{"SPILLWAY_LONGEST_CALL": c.longestCall}
				d.timeouts = map[string]trigger.FunctionTimeout{"f": {Failure: "it is denied", Denied: true}}
				notices := d.resource("Shop", "Topics", c.flags...).apply(renderedBy("function: f"))
				contains(t, notices, "trigger orders/render: the function's timeout could not be read", "after "+c.want.String(), "it is denied")
				d.hasTimeout(c.want)
			})
		})
	}
}

func TestStackChangesTheModeOfATriggerAndRollsThatBack(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		wantMode := func(when string, want queue.TriggerMode) {
			t.Helper()
			got, err := d.GetTrigger(t.Context(), "orders", "render")
			d.must(err)
			if got.Mode != want {
				t.Errorf("%s: the trigger has the mode %q, want %q", when, got.Mode, want)
			}
		}
		sync, async := renderedBy("function: f"), renderedBy("function: f, mode: async, job-timeout: 1h")
		r := d.resource("Shop", "Topics", "SkipFunctionCheck")
		r.apply(sync)
		r.fail(async)
		wantMode("after a rollback", "")
		r.apply(async)
		if _, err := r.try(sync); err == nil || !strings.Contains(err.Error(), "or sync to change it") {
			t.Errorf("an update without a mode: got %v, want the way forward", err)
		}
		wantMode("without the setting", queue.TriggerAsync)
		explicit := renderedBy("function: f, mode: sync")
		r.fail(explicit)
		wantMode("after the reverse rollback", queue.TriggerAsync)
		r.apply(explicit)
		wantMode("with the setting", "")
	})
}
