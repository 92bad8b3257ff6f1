package statuscmd

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func TestNoConsumerNamesASimilarSubscriptionWithAConsumer(t *testing.T) {
	stuck := &client.Subscription{Name: "sender", Status: &wire.SubscriptionStatus{Problems: []wire.Problem{{Code: wire.ProblemNoConsumer}}}}
	for _, c := range []struct {
		name string
		idle time.Duration
		want bool
	}{{"sendr", 0, true}, {"sedner", 0, true}, {"SENDER", 0, true}, {"sendr", time.Hour, false}, {"render-pdf", 0, false}} {
		seen := wire.Time(time.Now().Add(-c.idle).UnixMilli())
		other := &client.Subscription{Name: c.name, Status: &wire.SubscriptionStatus{Consumers: []wire.ConsumerStatus{{LastSeenAt: seen}}}}
		text := problemsText(&client.Topic{}, []*client.Subscription{stuck, other}, nil)
		if got := strings.Contains(text, "Subscription "+c.name+" has a similar name"); got != c.want {
			t.Errorf("%s, idle for %s: got a hint: %t, want %t:\n%s", c.name, c.idle, got, c.want, text)
		}
	}
}
