package topics

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestLocalChangesInvalidateTheCache(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	f.Must(f.catalog.Open(t.Context(), "a"))
	f.Must(f.Update(t.Context(), "a", wire.TopicPatch{DefaultTTL: new(time.Hour.Seconds())}))
	if m, _ := f.catalog.Open(t.Context(), "a"); m.Topic.Config.DefaultTTL != time.Hour {
		t.Error("Open does not reflect the update")
	}
	f.Must(f.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}))
	if m, _ := f.catalog.Open(t.Context(), "a"); m.Subscriptions["s"] == nil {
		t.Error("Open does not reflect the new subscription")
	}
	f.Must(f.Delete(t.Context(), "a"))
	_, err := f.catalog.Open(t.Context(), "a")
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
}

func TestCommitThroughAnUncachedLinkInvalidatesItsTopic(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.create(t, "a", Config{})
	f.Must(f.Link(ctx, "link", "a"))
	f.Must(f.catalog.Reload(ctx, "a"))
	f.Must(f.Unlink(ctx, "link"))
	if m, err := f.catalog.Open(ctx, "a"); err != nil || len(m.Topic.Links) > 0 {
		t.Errorf("got %+v and error %v, want a topic without links", m, err)
	}
}
