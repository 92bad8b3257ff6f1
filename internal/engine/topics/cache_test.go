package topics

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// A load in progress may have read the topic long ago. A later caller may use its result only if the cache would have.
func TestLateCallerDoesNotShareAnOldLoad(t *testing.T) {
	for name, tt := range map[string]struct {
		meanwhile func(*cache)
		first     error
		want      string
	}{
		"recent":            {func(*cache) { time.Sleep(defaultCacheTTL - 1) }, nil, "old"},
		"expired":           {func(*cache) { time.Sleep(defaultCacheTTL) }, nil, "new"},
		"changed":           {func(c *cache) { c.invalidate("a") }, nil, "new"},
		"created meanwhile": {func(c *cache) { c.invalidate("a") }, notFound("open topic", "a", nil), "new"},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c := newCache(time.Now, defaultCacheTTL, 1)
				go func() {
					_, _ = c.loadShared(t.Context(), "a", func(context.Context, string) (*Map, error) {
						time.Sleep(2 * defaultCacheTTL)
						return &Map{Name: "old"}, tt.first
					})
				}()
				synctest.Wait()
				tt.meanwhile(c)
				m, err := c.loadShared(t.Context(), "a", func(context.Context, string) (*Map, error) { return &Map{Name: "new"}, nil })
				if err != nil || m.Name != tt.want {
					t.Errorf("got %+v, %v; want the %s map", m, err, tt.want)
				}
			})
		})
	}
}

func TestOpenIsCached(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	open := func() *Map {
		t.Helper()
		m, err := f.Open(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	first := open()
	before := f.Meter.Snapshot()
	f.Advance(defaultCacheTTL - time.Millisecond)
	if open() != first {
		t.Error("Open returned a new Map, want the cached one")
	}
	if n := f.Meter.Snapshot().Sub(before).Calls(); n != 0 {
		t.Errorf("a cached Open makes %d store calls, want 0", n)
	}
	f.Advance(time.Millisecond)
	if open() == first {
		t.Error("the Map lived longer than the TTL")
	}
	if n := f.Meter.Snapshot().Sub(before).Calls(); n != 2 {
		t.Errorf("a miss makes %d store calls, want 2", n)
	}
	if m, err := f.Reload(t.Context(), "a"); err != nil || m == first {
		t.Errorf("Reload returned the cached Map or the error %v, want a new Map", err)
	}
}

func TestOpenDoesNotCacheMissingTopics(t *testing.T) {
	f := newFixture(t)
	_, err := f.Open(t.Context(), "a")
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
	// Another process creates it.
	other := f.newProcess()
	f.Must(other.Create(t.Context(), "a", Config{}))
	if _, err := f.Open(t.Context(), "a"); err != nil {
		t.Error(err)
	}
	_, err = f.Open(t.Context(), "not a name")
	teststore.WantCode(t, err, queue.CodeInvalidArgument)
}

func TestLocalChangesInvalidateTheCache(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	f.Must(f.Open(t.Context(), "a"))
	f.Must(f.Update(t.Context(), "a", wire.TopicPatch{DefaultTTL: new(time.Hour.Seconds())}))
	if m, _ := f.Open(t.Context(), "a"); m.Topic.Config.DefaultTTL != time.Hour {
		t.Error("Open does not reflect the update")
	}
	f.Must(f.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}))
	if m, _ := f.Open(t.Context(), "a"); m.Subscriptions["s"] == nil {
		t.Error("Open does not reflect the new subscription")
	}
	f.Must(f.Delete(t.Context(), "a"))
	_, err := f.Open(t.Context(), "a")
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
}

// A load that began before a change must not cache its result after the change.
func TestSlowLoadDoesNotHideAChange(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	_, err := f.cache.fill(t.Context(), "a", func(ctx context.Context, name string) (*Map, error) {
		m, err := f.load(ctx, name)
		if _, err := f.Update(ctx, "a", wire.TopicPatch{DefaultTTL: new(time.Hour.Seconds())}); err != nil {
			t.Error(err)
		}
		return m, err
	})
	if err != nil {
		t.Fatal(err)
	}
	if m, err := f.Open(t.Context(), "a"); err != nil || m.Topic.Config.DefaultTTL != time.Hour {
		t.Errorf("Open returned the old config or the error %v, want the new config", err)
	}
}

func TestCacheIsBounded(t *testing.T) {
	f := newFixture(t)
	f.cache.limit = 2
	for _, name := range []string{"a", "b", "c"} {
		f.create(t, name, Config{})
		f.Must(f.Open(t.Context(), name))
	}
	if f.cache.get("c") == nil || len(f.cache.entries) != 2 {
		t.Errorf("%d topics are cached, want 2, including the last one", len(f.cache.entries))
	}
}

func TestConcurrentReloadsShareReads(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	before := f.Meter.Snapshot()
	const callers = 64
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			if _, err := f.Reload(t.Context(), "a"); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if n := f.Meter.Snapshot().Sub(before).Calls(); n > 2*callers || f.cache.locks.Len() != 0 {
		t.Errorf("got %d calls and %d held locks, want at most 2 calls per caller and no locks", n, f.cache.locks.Len())
	}
}

func TestCanceledCallerDoesNotEndASharedLoad(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := f.Reload(ctx, "a"); err != nil && !queue.Is(err, queue.KindCanceled) {
		t.Errorf("canceled Reload: got %v, want nil or Canceled", err)
	}
	if _, err := f.Reload(t.Context(), "a"); err != nil {
		t.Error(err)
	}
}

func TestCacheIndexFollowsRepointedAndEvictedNames(t *testing.T) {
	now := startTime.Time()
	c := newCache(func() time.Time { return now }, time.Second, 3)
	put := func(name, own string) { c.put(name, &Map{Name: own}, c.currentGeneration(), now) }
	put("a", "a")
	put("link", "a")
	put("link", "b")
	put("b", "b")
	c.invalidate("a")
	if c.get("a") != nil || c.get("link") == nil {
		t.Errorf("got the entries %v, want those of b", c.entries)
	}
	c.invalidate("link")
	if len(c.entries)+len(c.names) > 0 {
		t.Errorf("got the entries %v and the index %v, want none", c.entries, c.names)
	}
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		put(name, name)
	}
	if len(c.names) != 3 {
		t.Errorf("got the index %v, want the 3 cached topics", c.names)
	}
}
