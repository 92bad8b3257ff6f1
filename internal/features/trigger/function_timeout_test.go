package trigger_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (f *fixture) putWithFunctionTimeout(c trigger.Config, function trigger.FunctionTimeout) trigger.Trigger {
	f.Triggers.ReadTimeout = func(context.Context, string, bool) trigger.FunctionTimeout { return function }
	got, _, err := f.Triggers.Put(f.ctx, "dead", "s", c)
	f.Must(err)
	return got
}

func TestTriggerTakesItsFunctionsTimeout(t *testing.T) {
	type timeout = trigger.FunctionTimeout
	const minute = time.Minute
	async := trigger.Config{Mode: queue.TriggerAsync, JobTimeout: 5 * minute}
	for name, c := range map[string]struct {
		config   trigger.Config
		function timeout
		want     time.Duration
		warning  string
	}{
		"with a margin":             {function: timeout{Timeout: 2 * minute}, want: 130 * sec},
		"at least the default":      {function: timeout{Timeout: 3 * sec}, want: 30 * sec},
		"as long as a call":         {function: timeout{Timeout: 14 * minute}, want: 14 * minute},
		"longer than a call":        {function: timeout{Timeout: 15 * minute}, want: 14 * minute, warning: "mode async"},
		"a short dispatcher":        {function: timeout{Timeout: 5 * minute, LongestCall: 4 * minute}, want: 4 * minute, warning: "at most 4m0s"},
		"unreadable":                {function: timeout{Failure: "denied"}, want: 14 * minute, warning: "set the trigger again: denied"},
		"explicit":                  {config: trigger.Config{Timeout: minute}, function: timeout{Timeout: minute}, want: minute},
		"explicit and too short":    {config: trigger.Config{Timeout: 30 * sec}, function: timeout{Timeout: minute}, want: 30 * sec, warning: "or omit it"},
		"explicit and unreadable":   {config: trigger.Config{Timeout: 5 * sec}, function: timeout{Failure: "denied"}, want: 5 * sec},
		"async":                     {config: async, function: timeout{Timeout: 5 * minute}, want: 30 * sec},
		"async with too short jobs": {config: async, function: timeout{Timeout: 15 * minute}, want: 30 * sec, warning: "raise the job timeout"},
		"async and unreadable":      {config: async, function: timeout{Failure: "denied"}, want: 30 * sec},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(f *fixture) {
				c.config.Function = "f"
				got := f.putWithFunctionTimeout(c.config, c.function)
				if got.Timeout != c.want || !strings.Contains(got.Warning, c.warning) || c.warning == "" && got.Warning != "" {
					t.Errorf("got %v with the warning %q, want %v with %q", got.Timeout, got.Warning, c.want, c.warning)
				}
			})
		})
	}
}

func TestSettingATriggerAgainFollowsItsFunction(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		c, denied := trigger.Config{Function: "f"}, trigger.FunctionTimeout{Failure: "denied"}
		first := f.putWithFunctionTimeout(c, trigger.FunctionTimeout{Timeout: 2 * time.Minute})
		for name, function := range map[string]trigger.FunctionTimeout{"unchanged": {Timeout: 2 * time.Minute}, "dry run": {}, "denied": denied} {
			got := f.putWithFunctionTimeout(c, function)
			f.want(name, []any{got.Timeout, got.Modified, got.Warning != ""}, []any{130 * sec, first.Modified, name == "denied"})
		}
		f.want("changed function", f.putWithFunctionTimeout(c, trigger.FunctionTimeout{Timeout: time.Minute}).Timeout, 70*sec)
		f.want("other function", f.putWithFunctionTimeout(trigger.Config{Function: "g"}, denied).Timeout, 14*time.Minute)
	})
}
