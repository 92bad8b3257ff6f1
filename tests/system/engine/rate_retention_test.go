package engine

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// slowRecord delays the batch reads of one record.
type slowRecord struct {
	meta.Store
	key meta.Key
}

func (s slowRecord) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if slices.Contains(keys, s.key) {
		time.Sleep(3 * time.Second)
	}
	return s.Store.GetAll(ctx, keys)
}

// A claim that drops aged messages reads between its plan and its write. That time must not refill the bucket.
func TestRateLimitHoldsWhileAClaimDropsAgedMessages(t *testing.T) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		s.CreateTopic("jobs", topics.Config{MinSegments: 1, Retention: record.Retention{Age: time.Hour}})
		s.Subscribe("jobs", "workers", topics.SubscriptionConfig{RateLimit: perSecond(1, 3)})
		f := &rateFixture{System: s, t: t}
		f.send(1, "aged")
		time.Sleep(2 * time.Hour)
		f.send(10, "new")
		slow := s.NewProcess(testsys.WithMeta(slowRecord{s.Stores.Meta, record.RetainedKey(s.Topic("jobs").ID())}))
		if got := consumetest.Messages(s.T, slow.Claim("jobs", "workers", 10).Deliveries); len(got) != 3 {
			t.Errorf("got %d messages, want the burst of 3", len(got))
		}
		f.wantClaim("right after the burst", 0)
	})
}
