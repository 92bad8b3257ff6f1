package delay

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// Two processes promote while others edit, cancel and split segments, and time passes. Each message that was not
// cancelled is promoted once, and each successful cancellation holds.
func TestPromoteEditCancelAndSplitRace(t *testing.T) {
	f := newFixture(t, delayedTopic(2))
	const groups, size = 12, 6
	var ids []queue.DelayedID
	for i := range groups {
		ids = append(ids, f.put(t, entrySpec{visible: f.in(i + 1), slots: spread(size), name: fmt.Sprintf("g%02d", i)})...)
	}
	start, stop := f.stores.Millis(), make(chan struct{})
	var promoters, changers sync.WaitGroup
	for range 2 {
		s := f.newService()
		promoters.Go(func() {
			for {
				m, err := s.Catalog.Open(t.Context(), topicName)
				if err != nil {
					t.Error(err)
					return
				}
				if _, _, err := s.Promote(t.Context(), m, f.stores.Millis(), all); err != nil && !queue.Retryable(err) {
					t.Error(err)
				}
				select {
				case <-stop:
					return
				default:
				}
			}
		})
	}
	var mu sync.Mutex
	cancelled := map[string]bool{}
	change := func(do func(s *Service, i int) error) {
		s := f.newService()
		rng := seed.Rand(t)
		changers.Go(func() {
			for range 60 {
				if err := do(s, rng.IntN(len(ids))); err != nil && !queue.Retryable(err) &&
					queue.CodeOf(err) != queue.CodeAlreadyPromoted && queue.CodeOf(err) != queue.CodeDelayedNotFound {
					t.Error(err)
				}
				f.stores.Advance(time.Duration(rng.IntN(200)) * time.Millisecond)
			}
		})
	}
	body := func(i int) string { return fmt.Sprintf("g%02d-%d", i/size, i%size) }
	change(func(s *Service, i int) error {
		_, err := s.Edit(t.Context(), topicName, ids[i], Edit{DeliverAt: start.Add(time.Duration(i%20) * time.Second)})
		return err
	})
	change(func(s *Service, i int) error {
		_, err := s.Edit(t.Context(), topicName, ids[i], Edit{Headers: &map[string]string{"edited": "yes"}})
		return err
	})
	change(func(s *Service, i int) error {
		if i%3 != 0 {
			return nil
		}
		err := s.Cancel(t.Context(), topicName, ids[i], "")
		if err == nil {
			mu.Lock()
			defer mu.Unlock()
			cancelled[body(i)] = true
		}
		return err
	})
	changers.Go(func() { f.split(t, f.open(t).Open[0]) })
	changers.Wait()
	close(stop)
	promoters.Wait()
	f.stores.Advance(time.Minute)
	if _, _, err := f.PromoteAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	var want []string
	for i := range ids {
		if !cancelled[body(i)] {
			want = append(want, body(i))
		}
	}
	if got := bodies(f.contents(t)); !slices.Equal(got, want) {
		t.Errorf("promoted %v\nwant %v\ncancelled %v", got, want, cancelled)
	}
	if f.entries(t)+f.redirects(t) != 0 {
		t.Errorf("%d entries, %d redirects left", f.entries(t), f.redirects(t))
	}
}

// Callers in one process share promotions, but none gets the result of a promotion that began before its call.
func TestConcurrentCallersSharePromotions(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	m := f.open(t)
	var wg sync.WaitGroup
	for i := range 64 {
		wg.Go(func() {
			ids := f.put(t, entrySpec{visible: f.stores.Millis(), name: fmt.Sprintf("m%d", i)})
			if _, _, err := f.Promote(t.Context(), m, f.stores.Millis(), all); err != nil {
				t.Error(err)
			}
			// An entry that was put before the call is promoted when the call returns.
			if _, err := f.Get(t.Context(), topicName, ids[0]); queue.CodeOf(err) != queue.CodeAlreadyPromoted {
				t.Errorf("got %v, want already_promoted", err)
			}
		})
	}
	wg.Wait()
	if n, _ := f.promote(t); n != 0 || len(f.contents(t)) != 64 || f.topicLocks.Len() != 0 {
		t.Errorf("got %d left, %d promoted, %d locks held; want 0, 64, 0", n, len(f.contents(t)), f.topicLocks.Len())
	}
}

// hangingStore blocks each query until its context ends.
type hangingStore struct{ meta.Store }

func (hangingStore) Query(ctx context.Context, _ meta.Range) (meta.Page, error) {
	<-ctx.Done()
	return meta.Page{}, meta.Canceled(ctx, "query")
}

// A shared promotion times out while its caller is still waiting. The error must blame the stores, and not say that the
// caller has cancelled.
func TestPromotionTimeoutIsUnavailable(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t, delayedTopic(1))
		_, _, err := f.serviceOn(hangingStore{f.stores.Records}, f.stores.Objects).Promote(t.Context(), f.open(t), f.stores.Millis(), all)
		if queue.CodeOf(err) != queue.CodeUnavailable {
			t.Errorf("got %v, want unavailable", err)
		}
	})
}

// A caller with a later now does not accept the result of a promotion that used an earlier one.
func TestSharedPromotionHonorsEachCallersNow(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	m := f.open(t)
	f.put(t, entrySpec{visible: f.in(5), name: "a"})
	var wg sync.WaitGroup
	for i := range 16 {
		wg.Go(func() {
			now := f.in(i % 2 * 10)
			if _, next, err := f.Promote(t.Context(), m, now, all); err != nil || next != 0 && next <= now {
				t.Error(next, err)
			}
		})
	}
	wg.Wait()
	if len(f.contents(t)) != 1 {
		t.Error("the message was not promoted")
	}
}

// queryStore replaces the queries of a store.
type queryStore struct {
	meta.Store
	query func(context.Context, meta.Range) (meta.Page, error)
}

func (s queryStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	return s.query(ctx, q)
}

// An edit moves a message between two queries of one scan, which therefore finds it in both places.
func TestMessageThatMovesDuringAScanIsPromotedOnce(t *testing.T) {
	for name, movedBefore := range map[string]bool{"first move": false, "second move": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			id := f.put(t, entrySpec{visible: f.in(1), name: "moved"})[0]
			for i := range probeSize {
				f.put(t, entrySpec{visible: f.in(3), name: fmt.Sprintf("other%d", i)})
			}
			move := func(delay time.Duration) {
				if _, err := f.Edit(t.Context(), topicName, id, Edit{Delay: &delay}); err != nil {
					t.Error(err)
				}
			}
			if movedBefore {
				move(2 * time.Second)
			}
			moveOnce := sync.OnceFunc(func() { move(4 * time.Second) })
			store := queryStore{f.stores.Records, func(ctx context.Context, q meta.Range) (meta.Page, error) {
				defer moveOnce()
				return f.stores.Records.Query(ctx, q)
			}}
			if _, _, err := f.serviceOn(store, f.stores.Objects).Promote(t.Context(), f.open(t), f.in(5), all); err != nil {
				t.Fatal(err)
			}
			want := []string{"moved-0", "other0-0", "other1-0", "other2-0", "other3-0"}
			if got := bodies(f.contents(t)); !slices.Equal(got, want) {
				t.Errorf("promoted %v, want %v", got, want)
			}
		})
	}
}

// Shards are read at different times, so a scan can also find a message's new entry ahead of its outdated one.
func TestMessageThatMovesForwardDuringAScanIsPromotedOnce(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	id := f.put(t, entrySpec{visible: f.in(4), name: "a"})[0]
	outdated := f.stored(t)
	f.stores.Must(f.Edit(t.Context(), topicName, id, Edit{Delay: new(time.Second)}))
	var once sync.Once
	store := queryStore{f.stores.Records, func(ctx context.Context, q meta.Range) (meta.Page, error) {
		page, err := f.stores.Records.Query(ctx, q)
		once.Do(func() { page.Items = slices.Concat(page.Items[:1], outdated) })
		return page, err
	}}
	f.stores.Must(f.serviceOn(store, f.stores.Objects).Promote(t.Context(), f.open(t), f.in(5), all))
	f.wantInOrder(t, 1)
}

// Callers queue behind a running promotion, and the first of them leaves. The next promotion has its now and all quotas.
func TestQueuedCallersGetWhatTheyAskedFor(t *testing.T) {
	for name, c := range map[string]struct{ firstNow, firstWants, secondWants int }{
		"a later now":    {-3600, 1, all},
		"a larger quota": {0, all, 1},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				const n = scanSize + probeSize + 1
				f := newFixture(t, delayedTopic(1))
				f.backlog(t, n)
				m := f.open(t)
				unlock, err := f.topicLocks.Lock(t.Context(), string(m.ID()))
				f.stores.Must(err)
				time.AfterFunc(2*time.Second, unlock)
				impatient, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, _, err := f.Promote(impatient, m, f.in(c.firstNow), c.firstWants); !queue.Is(err, queue.KindCanceled) {
					t.Errorf("the caller that left got %v, want Canceled", err)
				}
				if got, next, err := f.Promote(t.Context(), m, f.in(0), c.secondWants); got != n || next != 0 || err != nil {
					t.Errorf("promoted %d, next %v, %v; want %d, 0", got, next, err, n)
				}
			})
		})
	}
}
