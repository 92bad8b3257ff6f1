package completion_test

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// ackPaths are the ways in which a consumer acknowledges jobs.
var ackPaths = map[string]func(f *fixture, receipts []queue.Receipt){
	"one request": func(f *fixture, receipts []queue.Receipt) { f.ack(receipts...) },
	"overlapping requests": func(f *fixture, receipts []queue.Receipt) {
		for i := range receipts {
			f.ack(receipts[max(i-1, 0) : i+1]...)
		}
	},
	"concurrent requests": func(f *fixture, receipts []queue.Receipt) {
		var wg sync.WaitGroup
		for _, p := range []*testsys.Process{f.Process, f.Process, f.NewProcess()} {
			for _, r := range receipts {
				wg.Go(func() { p.Ack("jobs", "work", r) })
			}
		}
		wg.Wait()
	},
	"with a claim": func(f *fixture, receipts []queue.Receipt) {
		claimed, err := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: "jobs", Subscription: "work", Ack: receipts})
		f.mustAll(claimed.Acked, err)
		if len(claimed.Acked) != len(receipts) {
			f.t.Errorf("got %d results for %d receipts", len(claimed.Acked), len(receipts))
		}
	},
	"with results": func(f *fixture, receipts []queue.Receipt) {
		var results []result.Result
		for _, r := range receipts {
			results = append(results, result.Result{Receipt: r})
		}
		f.mustAll(f.Results.Ack(f.t.Context(), "jobs", "work", results))
	},
}

func TestEachAckCountsOnce(t *testing.T) {
	const jobs = 24
	layouts := map[string]struct {
		setup
		perClaim int
	}{
		"one claim":   {perClaim: jobs},
		"many claims": {perClaim: 3},
		"leaves":      {setup{deps: system.Deps{MaxCursorBytes: 100}}, 1},
		"chains":      {setup{deps: system.Deps{MaxCursorBytes: 100}, sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}}, 2},
		"paced":       {setup{deps: system.Deps{Profile: system.Embedded().WithCommitInterval(50 * time.Millisecond)}}, 3},
	}
	for layoutName, layout := range layouts {
		layout.sub.ResultTopic = "results"
		for pathName, ack := range ackPaths {
			t.Run(layoutName+"/"+pathName, func(t *testing.T) {
				eachProfile(t, layout.setup, func(f *fixture) {
					f.send(jobs, produce.Message{})
					var receipts []queue.Receipt
					for len(receipts) < jobs {
						receipts = append(receipts, f.claim(layout.perClaim)...)
					}
					ack(f, receipts[:10])
					f.wantTotals(record.Totals{Succeeded: 10})
					f.Restart()
					ack(f, receipts)
					ack(f, receipts)
					f.wantTotals(record.Totals{Succeeded: jobs})
				})
			})
		}
	}
}

func (f *fixture) changePending(action backlog.PendingAction, receipts ...queue.Receipt) {
	f.t.Helper()
	change := backlog.PendingChange{Topic: "jobs", Subscription: "work", Action: action}
	for _, r := range receipts {
		change.IDs = append(change.IDs, queue.MessageID{Segment: r.Segment, Offset: r.Lo})
	}
	f.Must(f.Backlog.ChangePending(f.t.Context(), change))
}

func TestEachDeadLetterCountsOnce(t *testing.T) {
	const jobs = 70 // more than one transaction moves
	for name, deadLetter := range map[string]func(*fixture, []queue.Receipt){
		"release": func(f *fixture, receipts []queue.Receipt) { f.fail(receipts...) },
		"single releases": func(f *fixture, receipts []queue.Receipt) {
			for _, r := range receipts {
				f.fail(r)
			}
		},
		"expired claim": func(f *fixture, _ []queue.Receipt) {
			f.Advance(time.Minute)
			f.Claim("jobs", "work", 1)
		},
		"operator": func(f *fixture, receipts []queue.Receipt) {
			for ids := range slices.Chunk(receipts, 50) {
				f.changePending(backlog.ActionDeadLetter, ids...)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachProfile(t, setup{}, func(f *fixture) {
				f.send(jobs, produce.Message{})
				receipts := append(f.claim(40), f.claim(30)...)
				deadLetter(f, receipts)
				f.ack(receipts...) // too late
				f.wantTotals(record.Totals{DeadLettered: jobs})
			})
		})
	}
}

func TestOtherOutcomesCountAsRemoved(t *testing.T) {
	withoutHeader := topics.SubscriptionConfig{Filter: queue.Filter{Headers: queue.HeaderFilter{"skip": {{Exists: new(false)}}}}}
	for name, remove := range map[string]func(*fixture){
		"expired": func(f *fixture) {
			f.send(5, produce.Message{TTL: time.Minute})
			f.Advance(2 * time.Minute)
		},
		"filtered": func(f *fixture) { f.send(5, produce.Message{Headers: map[string]string{"skip": "yes"}}) },
		"skipped": func(f *fixture) {
			f.send(5, produce.Message{})
			f.changePending(backlog.ActionSkip, f.claim(5)...)
		},
		"truncated": func(f *fixture) {
			f.send(5, produce.Message{})
			f.Must(f.Topics.Truncate(f.t.Context(), "jobs", topics.Start{Kind: topics.StartLatest}))
		},
		"subscription purged": func(f *fixture) {
			f.send(5, produce.Message{})
			f.claim(2)
			f.Must(f.Backlog.Purge(f.t.Context(), "jobs", "work"))
		},
		"queue purged": func(f *fixture) {
			f.send(5, produce.Message{})
			f.claim(2)
			f.Must(f.Delay.Purge(f.t.Context(), "jobs", topics.Restart{Subscription: "work"}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachProfile(t, setup{sub: withoutHeader}, func(f *fixture) {
				f.send(3, produce.Message{})
				f.ack(f.claim(2)...)
				f.fail(f.claim(1)...)
				remove(f)
				f.compact(3) // removes the cursors from before a purge, but not the counters
				f.send(1, produce.Message{})
				f.wantTotals(record.Totals{Succeeded: 2, DeadLettered: 1, Removed: 5})
				f.ack(f.claim(1)...)
				f.seal()
				f.lead(time.Minute)
				f.wantAnnounced(record.Totals{Succeeded: 3, DeadLettered: 1, Removed: 5})
			})
		})
	}
}

// compact runs the compactor a number of times, a day apart.
func (f *fixture) compact(days int) {
	f.t.Helper()
	for range days {
		f.Advance(24 * time.Hour)
		f.lead(time.Minute)
		f.Must(f.Compact.Run(f.t.Context()))
	}
}

func (f *fixture) split() {
	f.t.Helper()
	f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "jobs", Segment: f.Topic("jobs").Open[0].ID}))
}

func TestTotalsSurviveTheRemovalOfSegments(t *testing.T) {
	s := setup{deps: system.Deps{KeepSealed: 1}, topic: topics.Config{Retention: topics.Retention{Age: 24 * time.Hour}}}
	simulate(t, s, func(f *fixture) {
		// work runs jobs in segments that retention then removes. It leaves one job unclaimed each time.
		work := func() {
			for range 4 {
				f.send(20, produce.Message{})
				f.split()
				open := f.Topic("jobs").Open
				f.Must(f.Scale.Merge(f.t.Context(), scale.MergeRequest{Topic: "jobs", Segments: []queue.SegmentID{open[0].ID, open[1].ID}}))
				f.ack(f.claim(19)...)
				f.Advance(25 * time.Hour)
				f.Claim("jobs", "work", 1)
				f.Must(f.Catalog.Archive(f.t.Context(), f.Topic("jobs")))
			}
			before, err := f.Catalog.ArchiveTotals(f.t.Context(), f.Topic("jobs"))
			f.Must(err)
			f.compact(16)
			if after, err := f.Catalog.ArchiveTotals(f.t.Context(), f.Topic("jobs")); err != nil || after.Removed == before.Removed {
				f.t.Fatalf("no segment was removed: got %+v and %v", after, err)
			}
		}
		work()
		f.wantTotals(record.Totals{Succeeded: 76, Removed: 4})

		f.Must(f.Topics.Seek(f.t.Context(), "jobs", "work", topics.Start{}))
		f.wantTotals(record.Totals{})
		work()
		f.seal()
		f.lead(time.Minute)
		if got := f.announcements(); len(got) != 1 || got[0].Round != 2 || got[0].Totals.Succeeded != 76 || got[0].Jobs != 80 {
			f.t.Errorf("got %+v, want round 2 with 76 of 80 jobs succeeded", got)
		}
	})
}

func TestRoundBeginsAtTheSubscriptionsPosition(t *testing.T) {
	eachProfile(t, setup{}, func(f *fixture) {
		f.send(30, produce.Message{})
		f.split()
		f.send(30, produce.Message{})
		f.Must(f.Topics.DeleteSubscription(f.t.Context(), "jobs", "work"))
		latest := topics.Start{Kind: topics.StartLatest}
		f.Must(f.Topics.CreateSubscription(f.t.Context(), "jobs", "work", topics.SubscriptionConfig{CompletionTopic: "done"}, latest))
		f.send(10, produce.Message{})
		f.seal()
		f.ack(f.claim(10)...)
		f.wantEnd()

		f.Must(f.Topics.Seek(f.t.Context(), "jobs", "work", topics.Start{}))
		f.wantTotals(record.Totals{})
		f.ack(f.claim(7)...)
		f.Must(f.Backlog.Purge(f.t.Context(), "jobs", "work"))
		f.wantEnd()

		f.Must(f.Backlog.Purge(f.t.Context(), "jobs", "work")) // starts no round
		f.wantEnd()
		f.wantAnnounced(record.Totals{Succeeded: 10}, record.Totals{Succeeded: 7, Removed: 63})
	})
}

func TestCountersAreFreedWithTheirRound(t *testing.T) {
	for name, end := range map[string]func(*fixture){
		"seek":                 func(f *fixture) { f.Must(f.Topics.Seek(f.t.Context(), "jobs", "work", topics.Start{})) },
		"deleted subscription": func(f *fixture) { f.Must(f.Topics.DeleteSubscription(f.t.Context(), "jobs", "work")) },
		"deleted topic":        func(f *fixture) { f.Must(f.Topics.Delete(f.t.Context(), "jobs")) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(f *fixture) {
				round := f.sub().Round.ID
				f.send(2, produce.Message{})
				f.ack(f.claim(1)...)
				f.Must(f.Backlog.Purge(f.t.Context(), "jobs", "work")) // the subscription's ID now differs from the round's
				counters := f.counters(round)
				end(f)
				if findings := f.Fsck(); len(counters) != 1 || len(findings) > 0 {
					f.t.Fatalf("got %d counters and the findings %q, want one and none", len(counters), findings)
				}
				f.compact(5)
				if left := f.counters(round); len(left) > 0 {
					f.t.Errorf("%d counters remain", len(left))
				}
				f.PutRecord(counters[0])
				if findings := f.Fsck(); len(findings) != 1 {
					f.t.Errorf("with a counter that is left over, got the findings %q, want one", findings)
				}
			})
		})
	}
}

func TestStoreCalls(t *testing.T) {
	simulate(t, setup{deps: system.Deps{Profile: system.Lambda()}}, func(f *fixture) {
		f.Subscribe("jobs", "plain", topics.SubscriptionConfig{})
		f.send(3, produce.Message{})
		receipts, plain := f.claim(3), testsys.Receipts(f.Claim("jobs", "plain", 3))
		f.WantOps("an ack without totals", "settle 1", func() { f.Ack("jobs", "plain", plain...) })
		f.WantOps("an ack", "add jobs 1, settle 1, transact 1", func() { f.ack(receipts...) })

		m := f.Topic("jobs")
		st, err := f.Backlog.Status(f.t.Context(), "jobs", "work")
		f.Must(err)
		f.WantOps("the totals", "get all job counter 1", func() { f.Must(f.Completion.Round(f.t.Context(), m, m.Subscriptions["work"], &st)) })
		f.WantOps("the visit of an open topic", "", func() { f.Must(f.Completion.Visit(f.t.Context(), m)) })

		f.seal()
		m = f.Topic("jobs")
		f.WantOps("the announcement",
			"append 1, get 1, get all head 1, get all job counter 1, get subscription 1, put activity 1, put payload 1, put subscription 1, query topic 1, transact 1",
			func() { f.Completion.OnEnd(f.t.Context(), m, m.Subscriptions["work"]) })
		m = f.Topic("jobs")
		f.WantOps("a visit afterwards", "", func() { f.Must(f.Completion.Visit(f.t.Context(), m)) })
	})
}

// The server acknowledges a purged job of an asynchronous trigger itself, when it tells the handler that the claim is lost.
func TestPurgedAsynchronousJobCountsAsRemoved(t *testing.T) {
	eachProfile(t, setup{}, func(f *fixture) {
		async := &record.Trigger{ID: f.IDs.ID()}
		async.Mode, async.JobTimeout = queue.TriggerAsync, time.Hour
		f.Must(f.Topics.SetTrigger(f.t.Context(), f.Topic("jobs"), "work", func(*record.Trigger) *record.Trigger { return async }))
		f.send(1, produce.Message{})
		receipts := f.claim(1)
		f.Must(f.Delay.Purge(f.t.Context(), "jobs"))
		renewed, err := f.Consume.Renew(f.t.Context(), "jobs", "work", receipts, time.Minute)
		f.Must(err)
		teststore.WantCode(f.t, renewed[0].Err, queue.CodeClaimLost)
		f.wantTotals(record.Totals{Removed: 1})
	})
}

func TestThrottledAckIsLeftToTheClientOnDynamoDB(t *testing.T) {
	simulate(t, setup{deps: system.Deps{Profile: system.Lambda()}}, func(f *fixture) {
		f.send(2, produce.Message{})
		receipts := append(f.claim(1), f.claim(1)...)
		for _, n := range []int{1, 2} { // one claim, and the shared update of two
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "add jobs", Fault: fault.Throttle})
			errs, err := f.NewProcess(testsys.WithFaults(plan)).Consume.Ack(f.t.Context(), "jobs", "work", receipts[:n])
			f.Must(err)
			teststore.WantCode(f.t, errs[0], queue.CodeThrottled)
			if attempts := len(plan.Fired()); attempts != 1 {
				f.t.Errorf("%d claims: got %d transactions, want 1", n, attempts)
			}
		}
		f.ack(receipts...)
		f.wantTotals(record.Totals{Succeeded: 2})
	})
}

func TestOverloadShedsCountedAcks(t *testing.T) {
	simulate(t, setup{deps: system.Deps{Profile: system.Lambda()}}, func(f *fixture) {
		const attempts = 50
		f.send(2, produce.Message{})
		receipts := f.claim(1)
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "add jobs", Fault: fault.Throttle})
		p := f.NewProcess(testsys.WithFaults(plan))
		for range attempts {
			claimed, err := p.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: "jobs", Subscription: "work", Ack: receipts})
			f.Must(err)
			refusal, ok := errors.AsType[*queue.Error](claimed.Acked[0])
			if !ok || refusal.Kind != queue.KindThrottled || refusal.RetryAfter != time.Second {
				f.t.Fatalf("the ack returned %v, want it throttled for a second", claimed.Acked[0])
			}
			if len(claimed.Deliveries) > 0 || !claimed.More {
				f.t.Fatalf("got %d deliveries with a throttled ack, and More is %t", len(claimed.Deliveries), claimed.More)
			}
		}
		if n := len(plan.Fired()); n == 0 || n > attempts/4 {
			f.t.Errorf("%d of %d acks made a transaction, want a few", n, attempts)
		}
		f.ack(receipts...)
		f.wantTotals(record.Totals{Succeeded: 1})
	})
}

func TestForkCountsWhatItInherits(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		f.send(10, produce.Message{})
		f.split()
		f.send(10, produce.Message{})
		f.Must(f.Topics.Rename(f.t.Context(), "jobs", "parent", false))
		f.Must(f.Topics.Fork(f.t.Context(), "parent", "jobs", topics.Start{Kind: topics.StartLatest}))
		f.Send("parent", produce.Message{})
		f.Subscribe("jobs", "work", topics.SubscriptionConfig{CompletionTopic: "done"})
		f.send(5, produce.Message{})
		f.ack(f.claim(12)...)
		f.wantTotals(record.Totals{Succeeded: 12})
		f.Must(f.Backlog.Purge(f.t.Context(), "jobs", "work"))
		f.seal()
		f.wantEnd()
		f.wantAnnounced(record.Totals{Succeeded: 12, Removed: 13})
	})
}
