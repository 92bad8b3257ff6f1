package catalog_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// createLarge creates the topic "a" with the subscriptions "s0" to "s<n-1>".
func (f *fixture) createLarge(t *testing.T, n int) {
	st := f.create(t, "a", topics.Config{MinSegments: 2})
	for i := range n {
		f.PutRecord(&record.Subscription{
			Topic: st.ID(), Name: fmt.Sprint("s", i), ID: f.IDs.Subscription(), SubscriptionConfig: topics.SubscriptionDefaults(),
		})
	}
	f.Must(f.Reload(t.Context(), "a"))
}

func TestRequestsAboutOneSubscriptionDoNotReadTheOthers(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.createLarge(t, 200)
	all := f.Count(func() { f.Must(f.Reload(ctx, "a")) }).Total().Bytes
	got := f.Count(func() {
		f.Must(f.topics.CreateSubscription(ctx, "a", "new", topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartLatest}))
		f.Must(f.topics.CreateSubscription(ctx, "a", "newer", topics.SubscriptionConfig{}, topics.Start{}))
		f.Must(f.OpenSubscription(ctx, "a", "new"))
		f.Must(f.topics.Subscription(ctx, "a", "new"))
		f.Must(f.topics.UpdateSubscription(ctx, "a", "new", wire.SubscriptionConfig{MaxInFlight: new(5)}))
		f.Must(f.topics.PauseSubscription(ctx, "a", "new", true))
		f.Must(f.topics.Seek(ctx, "a", "new", topics.Start{}))
		f.Must(f.topics.DeleteSubscription(ctx, "a", "new"))
	}).Total().Bytes
	if got >= all {
		t.Errorf("the requests took %d bytes, want fewer than the %d of one read of the topic", got, all)
	}
	_, _, err := f.OpenSubscription(ctx, "a", "new")
	teststore.WantCode(t, err, queue.CodeSubscriptionNotFound)
}

func TestMapOfOneSubscriptionIsCurrentAndNotShared(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.process = newProcess(catalog.Deps{Meta: f.Meta, IDs: f.IDs, Clock: f.Now, Loaded: func(m *catalog.Map, _ time.Time) {
		if len(m.Subscriptions) != 20 {
			t.Error("a Map without all subscriptions was reported as loaded")
		}
	}})
	f.createLarge(t, 20)
	f.Must(f.otherProcess().topics.PauseSubscription(ctx, "a", "s1", true))
	m, sub, err := f.OpenSubscription(ctx, "a", "s1")
	if err != nil || !sub.Paused || len(m.Open) != 2 {
		t.Fatalf("got %+v, %+v and error %v, want two segments and the other process's change", m, sub, err)
	}
	if cached, err := f.Open(ctx, "a"); err != nil || len(cached.Subscriptions) != 20 {
		t.Errorf("got %+v and error %v, want all subscriptions", cached, err)
	}
	f.Must(f.otherProcess().topics.Delete(ctx, "a"))
	_, err = f.ReloadFor(ctx, "a", "s1")
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
}
