package overview

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestPruneKeepsOnlyWhatAViewInUseShows(t *testing.T) {
	now := time.Unix(1e9, 0)
	c := New(Deps{Clock: func() time.Time { return now }})
	for _, id := range []queue.TopicID{"deleted", "first", "second", "abandoned"} {
		c.topics[id] = &entry{Topic: &Topic{ID: id, Subscriptions: []*Subscription{{}, {}}, SubscriptionCount: 2}}
	}
	listed := func(id queue.TopicID) listedName { return listedName{id: id, entry: c.topics[id]} }
	c.viewOf(viewKey{scope: "abandoned"}, limits{subscriptions: 3}).names = []listedName{listed("abandoned")}
	now = now.Add(viewTTL + time.Second)
	c.viewOf(viewKey{}, limits{subscriptions: 3}).names = []listedName{listed("first"), listed("second")}
	c.prune()
	if len(c.views) != 1 || len(c.topics) != 2 {
		t.Fatalf("got %d views and %d topics, want 1 and 2", len(c.views), len(c.topics))
	}
	if first, second := len(c.topics["first"].Subscriptions), len(c.topics["second"].Subscriptions); first != 2 || second != 1 {
		t.Errorf("got %d and %d subscriptions, want 2 and 1", first, second)
	}
}
