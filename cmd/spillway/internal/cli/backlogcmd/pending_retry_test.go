package backlogcmd

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestNoRetryReason(t *testing.T) {
	now := time.Unix(1000, 0)
	for want, status := range map[string]*wire.SubscriptionStatus{
		"no message is in a backoff":                                            {},
		"to see why: spillway status t s":                                       {Delayed: 1},
		"2 messages can already be delivered; for details: spillway status t s": {Ready: 2, Trigger: &wire.TriggerHealth{RetryAt: 999_000}},
		"its next attempt is in 20s":                                            {Ready: 2, Trigger: &wire.TriggerHealth{RetryAt: 1020_000}},
	} {
		if got := noRetryReason(&client.Subscription{Topic: "t", Name: "s", Status: status}, now); !strings.HasSuffix(got, want) {
			t.Errorf("got %q, want it to end with %q", got, want)
		}
	}
}
