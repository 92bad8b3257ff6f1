package topics

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestRememberedCountKeepsTheSubscriptionLimitExact(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	st := f.create(t, "a", Config{MinSegments: 2})
	for i := range queue.MaxSubscriptions - 2 {
		f.PutRecord(&record.Subscription{
			Topic: st.ID(), Name: fmt.Sprint("s", i), ID: f.IDs.Subscription(), SubscriptionConfig: SubscriptionDefaults(),
		})
	}
	f.Must(f.catalog.Reload(ctx, "a"))
	other := f.newProcess()
	create := func(s *Service, name string) error {
		return teststore.LastError(s.CreateSubscription(ctx, "a", name, SubscriptionConfig{}, Start{}))
	}
	f.Must(create(f.Service, "own"))
	f.Must(create(other, "other"))
	wantField(t, create(f.Service, "too-many"), "subscription")
	f.Must(other.DeleteSubscription(ctx, "a", "s0")) // does not change the topic's version
	f.Must(create(f.Service, "replacement"))
	wantField(t, create(f.Service, "too-many"), "subscription")
}
