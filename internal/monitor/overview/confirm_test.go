package overview_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func (f *fixture) scrape() *overview.Scrape {
	f.t.Helper()
	s, err := f.Overview.Scrape(f.t.Context())
	f.Must(err)
	return s
}

// series describes what a scrape exports of a topic: the ready messages and the problems of each subscription.
func series(s *overview.Scrape, topic string) string {
	var parts []string
	for _, t := range s.Topics {
		if t.Name != topic {
			continue
		}
		if t.Delayed > 0 {
			parts = append(parts, fmt.Sprint("delayed=", t.Delayed))
		}
		for _, sub := range t.Subscriptions {
			parts = append(parts, fmt.Sprint(sub.Name, "=", sub.Ready))
			for _, p := range sub.Problems {
				parts = append(parts, p.Code)
			}
		}
	}
	return strings.Join(parts, " ")
}

func TestQuietTopicsStoreCalls(t *testing.T) {
	simulateIndexed(t, system.Profile{}, func(f *fixture) {
		f.create(numbered("t", 120)...)
		f.settle()
		f.Advance(15 * time.Second)
		// One listing, an audit of 20 topics, and the index.
		wantEqual(f.t, "calls", f.Count(func() { wantEqual(f.t, "age", f.scrape().Age, 0) }).Calls(), 1+20*5+1)
		for _, r := range f.page(all).Rows {
			wantEqual(f.t, "rates", show(r.ProduceRate)+" "+show(r.FinishRate), "0 0")
		}
	})
}

func TestUnreportedChangesOfAQuietTopicShowAtTheNextScrape(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(ctx context.Context, f *fixture)
		want   string
	}{
		"message":              {func(_ context.Context, f *fixture) { f.send("z", 2) }, "s=2 no_consumer"},
		"seek":                 {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.Seek(ctx, "z", "s", topics.Start{})) }, "s=1 no_consumer"},
		"paused topic":         {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.Pause(ctx, "z", true)) }, "s=0 paused"},
		"paused subscription":  {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.PauseSubscription(ctx, "z", "s", true)) }, "s=0 paused"},
		"new subscription":     {func(_ context.Context, f *fixture) { f.other.Subscribe("z", "u", topics.SubscriptionConfig{}) }, "s=0 u=1 no_consumer"},
		"deleted subscription": {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.DeleteSubscription(ctx, "z", "s")) }, ""},
		"no dead-letter topic": {func(ctx context.Context, f *fixture) { f.Must(f.other.Topics.Delete(ctx, "dead")) }, "s=0 dead_letter_unusable"},
		"delayed message":      {func(_ context.Context, f *fixture) { f.send("delaying", 1) }, "s=0delayed=1"},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutIndex(t, func(f *fixture) {
				f.create(numbered("a", 20)...) // these take up the audit
				f.other.CreateTopic("dead", topics.Config{})
				f.other.CreateTopic("delaying", topics.Config{DefaultDelay: 10 * time.Minute})
				for _, topic := range []string{"y", "z"} {
					f.other.CreateTopic(topic, topics.Config{})
					f.other.Subscribe(topic, "s", topics.SubscriptionConfig{MaxDeliveries: 3, DeadLetterTopic: "dead"})
				}
				f.send("z", 1)
				f.finish("z", 1)
				wantEqual(f.t, "before", series(f.settle(), "z"), "s=0")
				tc.change(f.t.Context(), f)
				f.Advance(time.Minute)
				after := f.scrape()
				wantEqual(f.t, "after", series(after, "z")+series(after, "delaying"), tc.want)
			})
		})
	}
}

// A server that is asked rarely cannot rely on the index, because the leader may have deleted an entry in between.
func TestQuietTopicIsCheckedAfterALongPause(t *testing.T) {
	simulateIndexed(t, system.Profile{}, func(f *fixture) {
		f.create(append(numbered("a", 20), "z")...) // the first take up the audit
		f.settle()
		f.send("z", 1)
		f.finish("z", 1)
		f.Advance(3 * time.Minute)
		leader := f.NewProcess(func(d *system.Deps) { d.Profile.SaveCompactorCalls = true }) // repacking would keep the entry
		f.Must(leader.Maintenance.Run(f.t.Context(), maintenance.Options{}))
		index, err := f.Activity.Read(f.t.Context())
		f.Must(err)
		wantEqual(f.t, "entries", len(index), 0)
		wantEqual(f.t, "stored messages", f.scrape().Topics[20].Stored, 1)
	})
}

// The index has no entry for the setup of a topic.
func TestSubscriptionOfANewTopicShowsAtTheNextScrape(t *testing.T) {
	simulateIndexed(t, system.Profile{}, func(f *fixture) {
		f.create(numbered("a", 20)...) // these take up the audit
		f.settle()
		f.other.CreateTopic("z", topics.Config{})
		f.scrape()
		f.other.Subscribe("z", "s", topics.SubscriptionConfig{})
		f.Advance(15 * time.Second)
		wantEqual(f.t, "series", series(f.scrape(), "z"), "s=0")
	})
}

func TestScrapeHasTheAgeOfTheOldestClaimableMessage(t *testing.T) {
	withAndWithoutIndex(t, func(f *fixture) {
		f.create("a", "b")
		f.send("a", 1)
		f.Advance(time.Minute)
		f.send("b", 1)
		wantEqual(f.t, "age", f.settle().OldestClaimable, 3*time.Minute)
		f.other.Claim("a", "s", 1) // for 30 seconds
		f.Advance(10 * time.Second)
		wantEqual(f.t, "age while the oldest is in flight", f.scrape().OldestClaimable, 130*time.Second)
		f.Advance(50 * time.Second)
		wantEqual(f.t, "age after its claim has expired", f.scrape().OldestClaimable, 4*time.Minute)
	})
}

func TestATopicThatCannotBeReadIsUnwatched(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create(numbered("t", 30)...)
		plan := fault.NewPlan(fault.Options{})
		f.Restart(testsys.WithFaults(plan))
		f.scrape()
		f.Must(f.Records.Apply(f.t.Context(), meta.Delete{Key: record.HeadKey(f.Topic("t0029").Open[0].ID), Kind: meta.KindHead}))
		want := func(unwatched int) {
			f.t.Helper()
			f.Advance(3 * time.Minute)
			s, _ := f.Overview.Scrape(f.t.Context())
			wantEqual(f.t, "failed and unwatched", [2]int{s.Failed, s.Unwatched}, [2]int{1, unwatched})
		}
		want(1)
		plan.Crash()
		want(30 + 1) // and those that may have been created
		plan.Heal()
		want(1)
	})
}

// slowStore delays each read.
type slowStore struct {
	meta.Store
	latency time.Duration
}

func (s slowStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	time.Sleep(s.latency)
	return s.Store.Get(ctx, key)
}

func (s slowStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	time.Sleep(s.latency * time.Duration(1+len(keys)/20))
	return s.Store.GetAll(ctx, keys)
}

func (s slowStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	time.Sleep(s.latency)
	return s.Store.Query(ctx, q)
}

// restartAsServer starts a process with a slow store and the overview's background task, which the result stops.
func (f *fixture) restartAsServer(latency time.Duration) (stop func()) {
	f.Restart(testsys.WithMeta(slowStore{f.Meta, latency}))
	ctx, cancel := context.WithCancel(f.t.Context())
	var job sync.WaitGroup
	job.Go(func() { f.Overview.Run(ctx) })
	return func() { cancel(); job.Wait() }
}

func TestARefreshIsFinishedInTheBackground(t *testing.T) {
	for name, request := range map[string]func(*fixture) (left int){
		"scrape": func(f *fixture) int { return f.scrape().Unwatched },
		"page":   func(f *fixture) int { return f.page(all).Totals.Unchecked },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, system.Deps{}, func(f *fixture) {
				f.create(numbered("t", 50)...)
				f.send("t0000", 1)
				defer f.restartAsServer(100 * time.Millisecond)()
				f.WantOps("without a request", "", func() { time.Sleep(time.Hour) })
				calls := f.Count(func() {
					wantEqual(f.t, "some are left", request(f) > 0, true)
					time.Sleep(time.Hour)
				})
				wantEqual(f.t, "checks after one request", calls.Ops("query topic"), 50)
			})
		})
	}
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// Another process makes all changes, and none is reported. A store call takes at least a millisecond.
func TestTenThousandQueuesAreWatched_Slow(t *testing.T) {
	simulateIndexed(t, system.Profile{}, func(f *fixture) {
		f.create(numbered("t", 10_000)...)
		f.Advance(activity.NewTopicTime)
		for i, interval := range []time.Duration{15 * time.Second, time.Minute} {
			stop := f.restartAsServer(time.Millisecond)
			var last *overview.Scrape
			scrapeFor := func(d time.Duration) {
				for range d / interval {
					next := time.After(interval)
					last = f.scrape()
					<-next
				}
			}
			before := liveHeap()
			scrapeFor(2 * time.Minute)
			wantEqual(f.t, "unwatched after the start", last.Unwatched, 0)
			calls := f.Count(func() { scrapeFor(time.Minute) }).Calls()
			last = nil
			bytes := liveHeap() - before
			f.t.Logf("scrapes every %v: %d store calls a minute, %d bytes", interval, calls, bytes)
			// Up to two scrapes audit 20 topics and read the index. The names are read once.
			if least := min(2, int64(time.Minute/interval))*(100+1) + 10; calls < least || calls > least+15 {
				f.t.Errorf("got %d store calls in a minute, want about %d", calls, least)
			}
			if bytes > 10<<20 { // the garbage collector doubles this
				f.t.Errorf("the overview holds %d bytes", bytes)
			}

			old, created := fmt.Sprint("t999", i), fmt.Sprint("z", i)
			f.create(created)
			f.send(old, 1)
			f.send(created, 1)
			scrapeFor(2 * time.Minute)
			for _, topic := range []string{old, created} {
				wantEqual(f.t, topic, series(last, topic), "s=1 no_consumer")
				f.finish(topic, 1)
			}
			scrapeFor(time.Minute)
			time.Sleep(13 * time.Minute)
			wantEqual(f.t, "a drained queue", series(f.scrape(), old), "s=0")
			time.Sleep(2 * time.Minute)
			wantEqual(f.t, "topics with series", len(f.scrape().Topics), 1_000)
			f.Must(f.other.Topics.Delete(f.t.Context(), created))
			stop()
		}

		// The console polls a server that nobody has asked before.
		defer f.restartAsServer(time.Millisecond)()
		for _, topic := range []string{"t9999", "t9998"} {
			f.Must(f.other.Topics.UpdateSubscription(f.t.Context(), topic, "s", wire.SubscriptionConfig{MaxLatency: new(30.0)}))
			f.send(topic, 1)
			for start := time.Now(); len(f.page(overview.Query{Filter: "errors"}).Rows) == 0; time.Sleep(2 * time.Second) {
				if time.Since(start) > 2*time.Minute {
					f.t.Fatalf("the overview does not show that %s is stuck", topic)
				}
			}
			f.wantRows(overview.Query{Filter: "errors"}, topic+"/s:no_consumer")
			f.finish(topic, 1)
			time.Sleep(2 * time.Second)
		}
	})
}

func TestPaidScrapesConfirmQuietTopics(t *testing.T) {
	simulateIndexed(t, system.AWSProcess(), func(f *fixture) {
		f.create(numbered("t", 300)...)
		f.settle()
		f.Advance(time.Minute)
		f.WantOps("a scrape", "query 1, query name 1", func() { wantEqual(f.t, "age", f.scrape().Age, 0) })
		f.send("t0299", 1)
		f.Advance(time.Minute)
		wantEqual(f.t, "the last topic", series(f.scrape(), "t0299"), "s=1 no_consumer")
	})
}

// Where calls are paid and there is no index, more quiet topics are checked less often instead of costing more.
func TestPaidScrapesCheckAThousandQuietTopicsAMinute_Slow(t *testing.T) {
	simulate(t, system.Deps{Profile: system.Profile{SaveMonitorCalls: true}}, func(f *fixture) {
		f.create(numbered("t", 2_000)...)
		twoMinutes := func() {
			for range 12 {
				f.Advance(10 * time.Second)
				f.scrape()
			}
		}
		twoMinutes()
		wantEqual(f.t, "calls", f.Count(twoMinutes).Calls(), 2_000*5+12*2) // with the names
		f.send("t1999", 1)
		twoMinutes()
		wantEqual(f.t, "the last topic", series(f.scrape(), "t1999"), "s=1 no_consumer")
	})
}

// At full speed, the scrape would check all 2,000 topics. One check every 2.5 ms makes 800 in its 2 seconds.
func TestChecksOfManyActiveTopicsAreSpread(t *testing.T) {
	simulateIndexed(t, system.Profile{}, func(f *fixture) {
		names := numbered("t", 2000)
		f.create(names...)
		for _, name := range names {
			f.send(name, 1)
		}
		defer f.restartAsServer(100 * time.Microsecond)()
		wantEqual(f.t, "unwatched after the first checks, which are not spread", f.settle().Unwatched, 0)

		f.Advance(30 * time.Second)
		began := time.Now()
		checkedWithin := func(d time.Duration, s *overview.Scrape) (n int) {
			for _, topic := range s.Topics {
				if after := topic.ReadAt.Sub(began); after >= 0 && after <= d {
					n++
				}
			}
			return n
		}
		wantEqual(f.t, "hundreds checked in the scrape", (checkedWithin(time.Hour, f.scrape())+50)/100, 8)
		time.Sleep(10 * time.Second)
		wantEqual(f.t, "checked within 5 seconds", checkedWithin(5*time.Second, f.scrape()), 2000)
	})
}
