package doctor_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestTriggersLeaveRoomForSends(t *testing.T) {
	t.Parallel()
	local := &doctor.TargetFunction{Timeout: fact(20 * time.Second)}
	sync := func(name string, concurrency int, timeout time.Duration, function *doctor.TargetFunction) doctor.Trigger {
		return doctor.Trigger{Name: name, Config: trigger.Config{Concurrency: concurrency, Timeout: timeout}, Local: function}
	}
	async := func(concurrency int, function *doctor.TargetFunction) doctor.Trigger {
		t := sync("videos/encode", concurrency, 30*time.Second, function)
		t.Mode = queue.TriggerAsync
		return t
	}
	reserving := func(n int) *doctor.TargetFunction { return &doctor.TargetFunction{Reserved: fact(&n)} }
	standard := sync("orders/billing", 10, 30*time.Second, local)
	type triggers = []doctor.Trigger
	type reserved = map[doctor.Function]int
	for name, c := range map[string]struct {
		triggers       triggers
		quota, fanOuts int
		reserved       reserved
		functionURL    bool
		// want has parts of the findings, separated by "|".
		want string
	}{
		"a default trigger":        {triggers: triggers{standard}, quota: 1000, want: "ok triggers.concurrency|11 of the account's 1000|ok triggers.timeout"},
		"a new account":            {triggers: triggers{standard}, quota: 10, want: "warn triggers.concurrency orders/billing|11 of the account's 10|or lower the triggers' concurrency\n"},
		"nine tenths":              {triggers: triggers{standard, async(886, local)}, fanOuts: 2, quota: 1000, want: "ok triggers.concurrency|900 of"},
		"more than nine tenths":    {triggers: triggers{standard, async(887, local)}, fanOuts: 2, quota: 1000, want: "warn triggers.concurrency videos/encode"},
		"a webhook":                {triggers: triggers{async(20_000, nil)}, quota: 10, want: "ok triggers.concurrency|occupy 1 of"},
		"long calls":               {triggers: triggers{sync("a/b", 100, 14*time.Minute, nil)}, quota: 10, want: "warn triggers.concurrency|occupy 15 of"},
		"a reserved target":        {triggers: triggers{async(5000, reserving(5000))}, quota: 100, want: "ok triggers.concurrency|occupy 1 of|ok triggers.reserved"},
		"throttled jobs":           {triggers: triggers{async(10, reserving(2))}, quota: 100, want: "warn triggers.reserved videos/encode|concurrency is 10|only 2|Lambda's queue|concurrency to 2"},
		"throttled calls":          {triggers: triggers{sync("a/b", 3, time.Minute, reserving(2))}, quota: 100, want: "warn triggers.reserved a/b|throttles"},
		"a stopped function":       {triggers: triggers{async(1, reserving(0))}, quota: 100, want: "warn triggers.reserved videos/encode|runs nothing|pause"},
		"reserved sends":           {triggers: triggers{async(5000, local)}, quota: 1000, reserved: reserved{doctor.Produce: 50}, want: "ok triggers.concurrency|sends have"},
		"sends at the URL":         {triggers: triggers{async(5000, local)}, quota: 1000, reserved: reserved{doctor.Produce: 50}, functionURL: true, want: "warn triggers.concurrency"},
		"reserved dispatchers":     {fanOuts: 200, quota: 100, reserved: reserved{doctor.Consume: 200}, want: "ok triggers.concurrency|occupy 0 of"},
		"dispatchers fill the URL": {fanOuts: 200, quota: 100, reserved: reserved{doctor.Consume: 200}, functionURL: true, want: "warn triggers.concurrency|limited to 200"},
		"a function with more time": {
			triggers: triggers{sync("a/b", 1, 10*time.Second, local)}, quota: 1000, want: "warn triggers.timeout a/b|may run for 20s|call-timeout to 30s",
		},
		"an unreadable function": {
			triggers: triggers{sync("a/b", 100, time.Minute, &doctor.TargetFunction{
				Reserved: trouble[*int](doctor.Denied, ""), Timeout: trouble[time.Duration](doctor.Denied, ""),
			})},
			quota: 100, want: "warn triggers.concurrency|lambda:GetFunctionConcurrency|unknown triggers.timeout",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := healthy()
			if c.functionURL {
				lean(func(*doctor.Facts) {})(f)
			}
			f.Triggers, f.Concurrency, f.Reserved = fact(doctor.Triggers{Calling: c.triggers, FanOuts: c.fanOuts}), fact(c.quota), fact(c.reserved)
			var got strings.Builder
			for _, found := range doctor.Examine(f) {
				if strings.HasPrefix(found.Check, "triggers.") {
					fmt.Fprintln(&got, found.Status, found.Check, found.Subject, found.Message, found.Fix)
				}
			}
			for part := range strings.SplitSeq(c.want, "|") {
				if !strings.Contains(got.String(), part) {
					t.Errorf("the findings lack %q:\n%s", part, &got)
				}
			}
		})
	}
}
