package topics

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// mapOf returns a Map with the same name and ID.
func mapOf(name string) *Map { return &Map{Name: name, Topic: &record.Topic{ID: queue.TopicID(name)}} }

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
		"changed by ID":     {func(c *cache) { c.invalidateID("old") }, nil, "new"},
		"another changed":   {func(c *cache) { c.invalidate("b") }, nil, "old"},
		"created meanwhile": {func(c *cache) { c.invalidate("a") }, notFound("open topic", "a", nil), "new"},
		"created elsewhere": {func(*cache) {}, notFound("open topic", "a", nil), "new"},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c := newCache(time.Now, defaultCacheTTL, 1)
				go func() {
					_, _ = c.loadShared(t.Context(), "a", func(context.Context, string) (*Map, error) {
						time.Sleep(2 * defaultCacheTTL)
						return mapOf("old"), tt.first
					})
				}()
				synctest.Wait()
				tt.meanwhile(c)
				m, err := c.loadShared(t.Context(), "a", func(context.Context, string) (*Map, error) { return mapOf("new"), nil })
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
	if n := f.Meter.Snapshot().Sub(before).Calls(); n != 1 {
		t.Errorf("a renewal makes %d store calls, want 1", n)
	}
	if m, err := f.Reload(t.Context(), "a"); err != nil || m == first {
		t.Errorf("Reload returned the cached Map or the error %v, want a new Map", err)
	}
}

func TestOpenDoesNotCacheMissingTopics(t *testing.T) {
	f := newFixture(t)
	_, err := f.Open(t.Context(), "a")
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
	if n := f.Meter.Snapshot().Calls(); n != 1 {
		t.Errorf("opening a missing topic makes %d store calls, want 1", n)
	}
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

func TestCacheIsBoundedByMemory(t *testing.T) {
	f := newFixture(t)
	f.cache = newCache(f.Now, defaultCacheTTL, 20<<10)
	for _, name := range []string{"b", "c"} {
		f.create(t, name, Config{})
		f.Must(f.Open(t.Context(), name))
	}
	if f.cache.get("b") == nil {
		t.Error("a small topic evicted another")
	}
	f.createLarge(t, 50)
	if f.cache.get("a") == nil || f.cache.get("b") != nil {
		t.Error("a large topic did not replace the small ones")
	}
}

func TestCacheHoldsAFleet(t *testing.T) {
	f := newFixture(t)
	f.createLarge(t, 1)
	entry := f.cache.lookup("a")
	for i := range 20_000 {
		f.cache.put(strconv.Itoa(i), entry)
	}
	f.WantOps("opening the oldest entry", "", func() { f.Must(f.Open(t.Context(), "a")) })
}

func TestCacheDropsEntriesThatAreNoLongerUsed(t *testing.T) {
	for name, outdate := range map[string]func(*fixture){
		"old":     func(f *fixture) { f.Advance(maxEntryAge) },
		"invalid": func(f *fixture) { f.InvalidateID(f.LastKnown("a").ID()) },
	} {
		f := newFixture(t)
		f.create(t, "a", Config{})
		f.create(t, "b", Config{})
		f.Must(f.Open(t.Context(), "a"))
		outdate(f)
		f.Must(f.Reload(t.Context(), "b"))
		if _, kept := f.cache.entries.Get("a"); kept {
			t.Errorf("an entry that is %s was kept", name)
		}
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

func TestInvalidationAffectsOnlyItsTopic(t *testing.T) {
	invalidateOthers := func(c *cache, n int) {
		for i := range n {
			c.invalidate(strconv.Itoa(i))
		}
	}
	missing := func(context.Context, string) (*Map, error) { return nil, notFound("open topic", "b", nil) }
	for name, tt := range map[string]struct {
		change func(*cache)
		cached bool
	}{
		"the link":       {func(c *cache) { c.invalidate("link") }, false},
		"its topic":      {func(c *cache) { c.invalidate("a") }, false},
		"its ID":         {func(c *cache) { c.invalidateID("a") }, false},
		"a second link":  {func(c *cache) { c.invalidate("second") }, false},
		"all":            {(*cache).invalidateAll, false},
		"forgotten":      {func(c *cache) { c.invalidateID("a"); invalidateOthers(c, maxInvalidations) }, false},
		"other names":    {func(c *cache) { invalidateOthers(c, maxInvalidations) }, true},
		"another ID":     {func(c *cache) { c.invalidateID("link") }, true},
		"a missing name": {func(c *cache) { _, _ = c.fill(t.Context(), "b", missing) }, true},
	} {
		for _, duringLoad := range []bool{false, true} {
			c := newCache(startTime.Time, time.Second, maxCacheBytes)
			loaded := loadResult{mapOf("a"), c.clock(), c.currentGeneration()}
			c.put("second", loaded)
			if duringLoad {
				tt.change(c)
				c.put("link", loaded)
			} else {
				c.put("link", loaded)
				tt.change(c)
			}
			if cached := c.get("link") != nil; cached != tt.cached {
				t.Errorf("%s, during the load: %v: cached = %v, want %v", name, duringLoad, cached, tt.cached)
			}
			loaded.generation = c.currentGeneration()
			c.put("link", loaded)
			c.invalidate("b")
			if c.get("link") == nil {
				t.Errorf("%s: a later load was not cached", name)
			}
		}
	}
}

func TestCommitThroughAnUncachedLinkInvalidatesItsTopic(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.create(t, "a", Config{})
	f.Must(f.Link(ctx, "link", "a"))
	f.Must(f.Reload(ctx, "a"))
	f.Must(f.Unlink(ctx, "link"))
	if m, err := f.Open(ctx, "a"); err != nil || len(m.Topic.Links) > 0 {
		t.Errorf("got %+v and error %v, want a topic without links", m, err)
	}
}

func TestRenewalMatchesALoadByName(t *testing.T) {
	ctx := t.Context()
	type step func(f *fixture, other *Service)
	rename := func(from, to string, link bool) step {
		return func(f *fixture, other *Service) { f.Must(other.Rename(ctx, from, to, link)) }
	}
	create := func(f *fixture, other *Service) { f.Must(other.Create(ctx, "a", Config{})) }
	remove := func(f *fixture, other *Service) { f.Must(other.Delete(ctx, "a")) }
	repoint := func(f *fixture, other *Service) { f.Must(other.Link(ctx, "link", "a")) }
	damage := func(f *fixture, _ *Service) { f.Records.Damage(f.LastKnown("a").Topic.Key()) }
	update := func(f *fixture, other *Service) {
		f.Must(other.Update(ctx, "a", wire.TopicPatch{DefaultTTL: new(60.0)}))
	}
	describe := func(m *Map, err error) string {
		if err != nil {
			return string(queue.CodeOf(err))
		}
		return fmt.Sprintln(m.ID(), m.Name, m.Via, m.Version)
	}
	for name, tt := range map[string]struct {
		open  string
		steps []step
		calls int
	}{
		"updated":              {"a", []step{update}, 1},
		"renamed":              {"a", []step{rename("a", "b", false)}, 2},
		"renamed with a link":  {"a", []step{rename("a", "b", true)}, 3},
		"renamed back":         {"a", []step{rename("a", "b", false), rename("b", "a", false)}, 1},
		"renamed and replaced": {"a", []step{rename("a", "b", false), create}, 3},
		"replaced and damaged": {"a", []step{rename("a", "b", false), create, damage}, 3},
		"deleted":              {"a", []step{remove}, 2},
		"created again":        {"a", []step{remove, create}, 3},
		"link":                 {"link", nil, 2},
		"repointed link":       {"link", []step{rename("a", "b", false), create, repoint}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			create(f, f.Service)
			repoint(f, f.Service)
			f.Must(f.Open(ctx, tt.open))
			for _, change := range tt.steps {
				change(f, f.newProcess())
			}
			f.Advance(defaultCacheTTL)
			var got string
			calls := f.Count(func() { got = describe(f.Open(ctx, tt.open)) }).Calls()
			if want := describe(f.newProcess().Open(ctx, tt.open)); got != want || int(calls) != tt.calls {
				t.Errorf("got %q in %d store calls, want %q in %d", got, calls, want, tt.calls)
			}
		})
	}
}
