package trigger_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestNormalizeRejectsInvalidConfigs(t *testing.T) {
	for want, c := range map[string]trigger.Config{
		"exactly one":  {Function: "f", Command: "c"},
		"target":       {},
		"longer":       {URL: strings.Repeat("u", 5000)},
		"secret":       {Function: "f", Secret: "s"},
		"batch_size":   {Function: "f", BatchSize: 10_001},
		"batch_window": {Function: "f", BatchWindow: -sec},
		"concurrency":  {Function: "f", Concurrency: -1},
		"timeout":      {Function: "f", Timeout: time.Hour},
		"max_hops":     {Function: "f", MaxHops: 1001},
	} {
		if _, err := trigger.Normalize(c); !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("got error %v, want KindInvalid mentioning %q", err, want)
		}
	}
}

func TestPutGetDelete(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		var checked []string
		f.Triggers.Check = func(_ context.Context, c trigger.Config) error {
			checked = append(checked, c.URL+":"+c.Secret)
			if c.Secret == "" {
				return errDown
			}
			return nil
		}
		for i, c := range []trigger.Config{{URL: "a", Secret: "x"}, {URL: "a"}, {URL: "a", BatchSize: 2}} {
			got, created, err := f.Triggers.Put(f.ctx, "dead", "s", c)
			f.want("put", []any{got.Secret, got.HasSecret, created, err}, []any{"", true, i == 0, nil})
		}
		_, _, err := f.Triggers.Put(f.ctx, "dead", "s", trigger.Config{URL: "b"})
		f.want("checks", []any{checked, err}, "[[a:x a:x b:] status 503]")
		got, err := f.Triggers.Get(f.ctx, "dead", "s")
		f.Must(err)
		f.want("config", got.Config, trigger.Config{URL: "a", BatchSize: 2, Concurrency: 10, Timeout: 30 * sec, MaxHops: 16})
		f.Must(f.Triggers.Delete(f.ctx, "dead", "s"))
		f.want("second delete", queue.CodeOf(f.Triggers.Delete(f.ctx, "dead", "s")), queue.CodeTriggerNotFound)
		f.want("no subscription", queue.CodeOf(f.Triggers.Delete(f.ctx, "dead", "x")), queue.CodeSubscriptionNotFound)
	})
}
