package diagnose

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestAFullBacklogAdvisesWhatIsPossibleAndLosesNothingFirst(t *testing.T) {
	topic := &record.Topic{State: record.TopicOpen, Config: record.TopicConfig{MaxBacklogBytes: 100}}
	alone := func(delayed uint64, hasGroups bool) string {
		return WithoutSubscriptions(topic, quota.Usage{Bytes: 100, Delayed: delayed}, hasGroups)[0].Action
	}
	for _, c := range []struct{ action, want string }{
		{backlogAction(100, 50), "follow-up jobs"},
		{backlogAction(100, 51), "cancel the delayed messages"},
		{alone(0, false), "subscribe"},
		{alone(0, true), "group's readers"},
		{alone(100, true), "cancel the delayed messages"},
	} {
		if !strings.HasPrefix(c.action, "Raise ") || !strings.Contains(c.action, c.want) {
			t.Errorf("got %q, want advice to raise the limit and about %s", c.action, c.want)
		}
	}
}
