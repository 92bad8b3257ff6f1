package overview_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestStoreCalls(t *testing.T) {
	const refresh = "get 2, get all head 2, get head 2, get name 2, query name 1, query topic 2"
	for interval, paidCalls := range map[time.Duration]bool{time.Second: false, 15 * time.Second: true} {
		var profile system.Profile
		if paidCalls {
			profile = system.Lambda()
			profile.ActivityIndex = false // confirm_test.go has the calls with the index
		}
		simulate(t, system.Deps{Profile: profile}, func(f *fixture) {
			f.create("a", "b")
			f.WantOps("an idle hour", "", func() { f.Advance(time.Hour) })
			f.WantOps("ten concurrent requests", refresh, func() {
				var requests sync.WaitGroup
				for range 10 {
					requests.Go(func() { f.wantRows(all, "a/s b/s") })
				}
				requests.Wait()
			})
			f.Advance(interval - time.Millisecond)
			f.WantOps("a request within the interval", "", func() { f.page(all) })
			f.Advance(time.Millisecond)
			later := overview.Query{Cursor: "31 a s"}
			f.WantOps("a later page", "", func() { f.wantRows(later, "b/s") })
			f.WantOps("the first page", refresh, func() { f.page(all) })
			f.Advance(5 * interval)
			f.WantOps("a later page when nobody requests the first", refresh, func() { f.page(later) })
			f.Must(f.Topics.PauseSubscription(f.t.Context(), "a", "s", false))
			f.Must(f.Topics.DeleteSubscription(f.t.Context(), "a", "s"))
			f.WantOps("a request after a change", "get all head 1, get name 1, query topic 1", func() { f.page(all) })
		})
	}
}

// poll requests the first page every 2 seconds from each of some clients, and returns the store calls.
func (f *fixture) poll(clients int, d time.Duration) int64 {
	return f.Count(func() {
		for range clients * int(d/(2*time.Second)) {
			f.Advance(2 * time.Second / time.Duration(clients))
			f.page(all)
		}
	}).Calls()
}

func TestPaidRequestsHaveASmallBudget(t *testing.T) {
	simulate(t, system.Deps{Profile: system.Lambda()}, func(f *fixture) {
		f.create(numbered("t", 300)...)
		wantEqual(f.t, "calls of the first request", f.Count(func() { f.page(all) }).Calls(), 501)
		wantEqual(f.t, "calls of ten clients in 20 seconds", f.poll(10, 20*time.Second), 496)
	})
}

// A topic whose subscriptions need more than one budget is continued by the next request.
func TestATopicWithManySubscriptions(t *testing.T) {
	simulate(t, system.Deps{Profile: system.Lambda()}, func(f *fixture) {
		f.CreateTopic("t", topics.Config{})
		for _, name := range numbered("s", 300) {
			f.other.Subscribe("t", name, topics.SubscriptionConfig{})
		}
		wantEqual(f.t, "totals", f.page(all).Totals, wire.OverviewTotals{Topics: 1, Unchecked: 1, Subscriptions: 247})
		f.Advance(10 * time.Second)
		wantEqual(f.t, "totals", f.page(all).Totals, wire.OverviewTotals{Topics: 1, Subscriptions: 300, Age: 10})
	})
}

func TestFiveThousandTopics_Slow(t *testing.T) {
	simulateIndexed(t, system.Profile{}, func(f *fixture) {
		names := numbered("t", 5_000)
		f.create(names...)
		f.Must(f.other.Topics.Pause(f.t.Context(), "t0100", true))
		f.send("t0100", 1)
		f.Advance(time.Hour)                                                 // the pause has made the message late
		f.Restart(testsys.WithMeta(slowStore{f.Meta, 2 * time.Millisecond})) // four workers make 2,000 calls in the budget of a second
		var page *wire.Overview
		request := func(q overview.Query) {
			f.Advance(2 * time.Second)
			// Each worker finishes the topic that it has begun, which takes up to 5 calls.
			if calls := f.Count(func() { page = f.page(q) }).Calls(); calls > 2_020 {
				f.t.Fatalf("a request made %d store calls", calls)
			}
		}

		// While most topics are unchecked, a requested topic, a fixed problem and the requested page are all current.
		request(all)
		wantEqual(f.t, "the first row", page.Rows[0].Topic, "t0100")
		request(overview.Query{Topic: "t4999"})
		wantEqual(f.t, "rows of the last topic", len(page.Rows), 1)
		f.Must(f.other.Topics.Pause(f.t.Context(), "t0100", false))
		f.finish("t0100", 1)
		request(overview.Query{Search: "t4"})
		wantEqual(f.t, "problems", f.page(overview.Query{Cursor: "0 a s"}).Totals.WithProblems, 0) // a later page does not refresh
		f.send("t0001", 1)
		request(overview.Query{Limit: 10})
		wantEqual(f.t, "ready", page.Rows[1].Ready, 1)
		f.finish("t0001", 1)

		requests := 4
		for ; page.Totals.Unchecked > 0 && requests < 50; requests++ {
			request(overview.Query{Limit: 10})
		}
		wantEqual(f.t, "requests until all topics are checked", requests, 13)

		// 6 seconds refill the budget three times, and it may be nearly full at the start.
		if calls := f.poll(10, 6*time.Second); calls > 4*2_000 {
			f.t.Errorf("ten clients made %d store calls in 6 seconds", calls)
		}
		f.poll(1, 40*time.Second)
		if age := f.page(all).Totals.Age; age > 46 {
			f.t.Errorf("the oldest row is %v seconds old, so the rotation does not reach all rows", age)
		}

		var got []string
		for q := (overview.Query{Limit: 777}); ; {
			page := f.page(q)
			for _, r := range page.Rows {
				got = append(got, r.Topic)
			}
			q.Cursor = page.NextCursor
			if q.Cursor == "" {
				break
			}
		}
		if !slices.Equal(got, names) {
			f.t.Errorf("the pages have %d rows, want each of the %d topics once, in order", len(got), len(names))
		}
	})
}
