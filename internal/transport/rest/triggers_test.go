package rest_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// triggerFakes answers with every field set, even the secret.
type triggerFakes struct{}

func (triggerFakes) Put(_ context.Context, topic, sub string, config trigger.Config) (trigger.Trigger, bool, error) {
	config, err := trigger.Normalize(config)
	health := record.TriggerHealth{LastSuccess: now, LastFailure: now, LastError: "down", Failures: 6, RetryAt: now}
	return trigger.Trigger{
		Topic: topic, Subscription: sub, Config: config, Paused: true, Created: now, Modified: now,
		Health: trigger.Health{TriggerHealth: health, Lag: time.Second},
	}, true, err
}

func (f triggerFakes) Get(ctx context.Context, topic, sub string) (trigger.Trigger, error) {
	t, _, err := f.Put(ctx, topic, sub, trigger.Config{Function: "fn"})
	return t, err
}

func (triggerFakes) Delete(context.Context, string, string) error { return nil }

func (f triggerFakes) List(ctx context.Context, topic string) ([]trigger.Trigger, error) {
	a, _ := f.Get(ctx, topic, "a")
	b, err := f.Get(ctx, topic, "b")
	return []trigger.Trigger{a, b}, err
}

func TestTriggerRequests(t *testing.T) {
	const path, settings = "/v1/topics/t/subscriptions/s/trigger", `},"batch_size":2,"window":0.5,"concurrency":3,"timeout":4,"max_hops":5`
	a := newAPI()
	got := a.do(t, "PUT", path, `{"webhook":{"url":"https://example.com","secret":"private"`+settings+`}`)
	if !strings.Contains(string(got.body), `"webhook":{"url":"https://example.com"`+settings) {
		t.Errorf("%s", got.body)
	}
	if got := a.do(t, "PUT", path, `{"lambda":"fn","window":301}`); got.fault().Details.Field != "window" {
		t.Errorf("%s", got.body)
	}
	var first, second wire.TriggerList
	a.ok(t, &first, "GET", "/v1/topics/t/triggers?limit=1", "")
	a.ok(t, &second, "GET", "/v1/topics/t/triggers?limit=1&cursor="+first.NextCursor, "")
	if len(first.Triggers) != 1 || second.Triggers[0].Subscription != "b" || second.NextCursor != "" {
		t.Errorf("%+v, then %+v", first, second)
	}
}
