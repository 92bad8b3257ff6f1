package trigger_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestBounds(t *testing.T) {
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
			t.Errorf("%s: %v", want, err)
		}
	}
}

func TestPutGetDelete(t *testing.T) {
	with(t, setup{}, func(r *rig) {
		var checked []string
		r.Triggers.Check = func(_ context.Context, c trigger.Config) error {
			if checked = append(checked, c.URL+":"+c.Secret); c.Secret == "" {
				return errDown
			}
			return nil
		}
		for i, c := range []trigger.Config{{URL: "a", Secret: "x"}, {URL: "a"}, {URL: "a", BatchSize: 2}} {
			got, created, err := r.Triggers.Put(r.ctx, "dead", "s", c)
			r.want("put", []any{got.Secret, got.HasSecret, created, err}, []any{"", true, i == 0, nil})
		}
		_, _, err := r.Triggers.Put(r.ctx, "dead", "s", trigger.Config{URL: "b"})
		r.want("checks", []any{checked, err}, "[[a:x a:x b:] status 503]")
		got, err := r.Triggers.Get(r.ctx, "dead", "s")
		r.ok(err)
		r.want("config", got.Config, trigger.Config{URL: "a", BatchSize: 2, Concurrency: 10, Timeout: 30 * sec, MaxHops: 16})
		r.ok(r.Triggers.Delete(r.ctx, "dead", "s"))
		r.want("again", queue.CodeOf(r.Triggers.Delete(r.ctx, "dead", "s")), queue.CodeTriggerNotFound)
		r.want("no subscription", queue.CodeOf(r.Triggers.Delete(r.ctx, "dead", "x")), queue.CodeSubscriptionNotFound)
	})
}

func TestDeclare(t *testing.T) {
	with(t, setup{}, func(r *rig) {
		r.ok(r.Topics.Link(r.ctx, "link", "dead"))
		for _, step := range []struct {
			topic  string
			config trigger.Config
			want   string
		}{
			{"link", r.trigger, "[true dead t]"},
			{"link", trigger.Config{}, "[false dead t]"},
			{"missing", r.trigger, "[false t]"},
		} {
			got := []any{r.Triggers.Declare(r.ctx, []trigger.Declaration{{Topic: step.topic, Subscription: "s", Config: step.config}}) == nil}
			all, err := r.Triggers.List(r.ctx, "")
			r.ok(err)
			for _, one := range all {
				got = append(got, one.Topic)
			}
			r.want("success and triggers", got, step.want)
		}
	})
}
