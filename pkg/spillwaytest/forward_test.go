package spillwaytest_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
)

func TestServerForwards(t *testing.T) {
	t.Parallel()
	c, ctx := spillwaytest.Start(t, "orders", "archive/audit").Client, t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(c.CreateSubscription(ctx, "orders", "copy", client.SubscriptionConfig{Ordering: new(client.OrderingKey)}))
	must(c.SetTrigger(ctx, "orders", "copy", client.TriggerConfig{Forward: &client.Forward{Topic: "archive"}}))
	must(c.Produce(ctx, "orders", []client.Message{{Body: []byte("a")}}, client.Guard{}))
	got, err := c.Claim(ctx, "archive", "audit", client.ClaimOptions{Wait: 20 * time.Second})
	if err != nil || len(got) != 1 {
		t.Errorf("got %v and %v, want the forwarded message", got, err)
	}
}
