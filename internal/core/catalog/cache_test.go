package catalog

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// cacheFixture is a Service on memory stores, with a clock that only Advance moves.
type cacheFixture struct {
	*Service
	*teststore.Stores
}

func newCacheFixture(t *testing.T) *cacheFixture {
	stores := teststore.New(t, teststore.Options{Start: time.UnixMilli(1_700_000_000_000)})
	return &cacheFixture{New(Deps{Meta: stores.Meta, IDs: stores.IDs, Clock: stores.Now}), stores}
}

// putTopic stores a topic with one segment, without invalidating the cache.
func (f *cacheFixture) putTopic(name string, subscriptions int) {
	id := f.IDs.Topic()
	f.PutRecord(&record.Name{Name: name, Topic: id})
	f.PutRecord(&record.Topic{ID: id, State: record.TopicOpen, Epoch: 1})
	f.PutRecord(&record.Segment{Topic: id, ID: f.IDs.Segment(), Range: queue.Ring(), Epoch: 1})
	for i := range subscriptions {
		f.PutRecord(&record.Subscription{Topic: id, Name: fmt.Sprint("s", i), ID: f.IDs.Subscription()})
	}
}

// mapOf returns a Map with the same name and ID.
func mapOf(name string) *Map { return &Map{Name: name, Topic: &record.Topic{ID: queue.TopicID(name)}} }

// A load in progress may have read the topic long ago. A later caller may use its result only if the cache would have.
func TestLateCallerDoesNotShareAnOldLoad(t *testing.T) {
	for name, tt := range map[string]struct {
		meanwhile func(*cache)
		first     error
		want      string
	}{
		"recent":            {func(*cache) { time.Sleep(CacheTTL - 1) }, nil, "old"},
		"expired":           {func(*cache) { time.Sleep(CacheTTL) }, nil, "new"},
		"changed":           {func(c *cache) { c.invalidate("a") }, nil, "new"},
		"changed by ID":     {func(c *cache) { c.invalidateID("old") }, nil, "new"},
		"another changed":   {func(c *cache) { c.invalidate("b") }, nil, "old"},
		"created meanwhile": {func(c *cache) { c.invalidate("a") }, NotFoundError("open topic", "a", nil), "new"},
		"created elsewhere": {func(*cache) {}, NotFoundError("open topic", "a", nil), "new"},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c := newCache(time.Now, CacheTTL, 1)
				go func() {
					_, _ = c.loadShared(t.Context(), "a", func(context.Context, string) (*Map, error) {
						time.Sleep(2 * CacheTTL)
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
	f := newCacheFixture(t)
	f.putTopic("a", 0)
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
	f.Advance(CacheTTL - time.Millisecond)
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
	f := newCacheFixture(t)
	_, err := f.Open(t.Context(), "a")
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
	if n := f.Meter.Snapshot().Calls(); n != 1 {
		t.Errorf("opening a missing topic makes %d store calls, want 1", n)
	}
	// Another process creates it.
	f.putTopic("a", 0)
	if _, err := f.Open(t.Context(), "a"); err != nil {
		t.Error(err)
	}
	_, err = f.Open(t.Context(), "not a name")
	teststore.WantCode(t, err, queue.CodeInvalidArgument)
}

// A load that began before a change must not cache its result after the change.
func TestSlowLoadDoesNotHideAChange(t *testing.T) {
	f := newCacheFixture(t)
	f.putTopic("a", 0)
	_, err := f.cache.fill(t.Context(), "a", func(ctx context.Context, name string) (*Map, error) {
		m, err := f.load(ctx, name)
		changed := *m.Topic
		changed.Config.DefaultTTL = time.Hour
		f.PutRecord(&changed)
		f.Invalidate("a")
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
	f := newCacheFixture(t)
	f.cache = newCache(f.Now, CacheTTL, 20<<10)
	for _, name := range []string{"b", "c"} {
		f.putTopic(name, 0)
		f.Must(f.Open(t.Context(), name))
	}
	if f.cache.get("b") == nil {
		t.Error("a small topic evicted another")
	}
	f.putTopic("a", 50)
	f.Must(f.Reload(t.Context(), "a"))
	if f.cache.get("a") == nil || f.cache.get("b") != nil {
		t.Error("a large topic did not replace the small ones")
	}
}

func TestCacheHoldsAFleet(t *testing.T) {
	f := newCacheFixture(t)
	f.putTopic("a", 1)
	f.Must(f.Reload(t.Context(), "a"))
	entry := f.cache.lookup("a")
	for i := range 20_000 {
		f.cache.put(strconv.Itoa(i), entry)
	}
	f.WantOps("opening the oldest entry", "", func() { f.Must(f.Open(t.Context(), "a")) })
}

func TestCacheDropsEntriesThatAreNoLongerUsed(t *testing.T) {
	for name, outdate := range map[string]func(*cacheFixture){
		"old":     func(f *cacheFixture) { f.Advance(maxEntryAge) },
		"invalid": func(f *cacheFixture) { f.InvalidateID(f.LastKnown("a").ID()) },
	} {
		f := newCacheFixture(t)
		f.putTopic("a", 0)
		f.putTopic("b", 0)
		f.Must(f.Open(t.Context(), "a"))
		outdate(f)
		f.Must(f.Reload(t.Context(), "b"))
		if _, kept := f.cache.entries.Get("a"); kept {
			t.Errorf("an entry that is %s was kept", name)
		}
	}
}

func TestConcurrentReloadsShareReads(t *testing.T) {
	f := newCacheFixture(t)
	f.putTopic("a", 0)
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
	f := newCacheFixture(t)
	f.putTopic("a", 0)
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
	missing := func(context.Context, string) (*Map, error) { return nil, NotFoundError("open topic", "b", nil) }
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
			c := newCache(time.UnixMilli(0).UTC, time.Second, maxCacheBytes)
			loaded := loadResult{mapOf("a"), c.clock(), c.currentRevision()}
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
			loaded.revision = c.currentRevision()
			c.put("link", loaded)
			c.invalidate("b")
			if c.get("link") == nil {
				t.Errorf("%s: a later load was not cached", name)
			}
		}
	}
}
