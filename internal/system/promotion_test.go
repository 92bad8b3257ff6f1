package system_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// A function has died while it held the promotion lease. A claim gets the due messages soon after the lease has expired, and
// until then does not report the subscription as empty.
func TestClaimWhileThePromotionLeaseIsHeld(t *testing.T) {
	const due = 10
	for name, row := range map[string]struct {
		lease, wait, took time.Duration
		messages          int
	}{
		"no wait":                     {lease: 2 * time.Second, took: 290 * time.Millisecond},
		"no wait, lease about to end": {lease: 100 * time.Millisecond, took: 290 * time.Millisecond, messages: due},
		"short wait":                  {lease: 2 * time.Second, wait: time.Second, took: time.Second},
		"long wait":                   {lease: 2 * time.Second, wait: 20 * time.Second, took: 2140 * time.Millisecond, messages: due},
	} {
		t.Run(name, func(t *testing.T) {
			testsys.Simulate(t, system.Deps{Profile: system.Lambda()}, func(s *testsys.System) {
				topic := s.CreateTopic("jobs", topics.Config{DefaultDelay: time.Minute, MaxDelay: time.Hour})
				s.Subscribe("jobs", "workers", topics.SubscriptionConfig{})
				for range due {
					s.Send("jobs", produce.Message{Body: []byte("job")})
				}
				s.Advance(time.Minute)
				began := s.Millis()
				s.PutRecord(&record.Attempt{Topic: topic.ID(), Token: "lease:promote", Expires: began.Add(row.lease)})
				got, err := s.Consume.Claim(s.T.Context(), consume.ClaimRequest{Topic: "jobs", Subscription: "workers", MaxMessages: due, Wait: row.wait})
				if took := s.Millis().Sub(began); err != nil || len(got.Deliveries) != row.messages || got.More != (row.messages == 0) || took != row.took {
					s.T.Errorf("%d messages after %v, more %t, %v; want %d after %v", len(got.Deliveries), took, got.More, err, row.messages, row.took)
				}
			})
		})
	}
}
