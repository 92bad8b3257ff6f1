package completion_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// finish runs and seals three jobs, of which one fails.
func (f *fixture) finish() record.Totals {
	f.t.Helper()
	f.send(3, produce.Message{})
	f.ack(f.claim(2)...)
	f.fail(f.claim(1)...)
	f.seal()
	return record.Totals{Succeeded: 2, DeadLettered: 1}
}

func TestWhoeverNoticesTheEndAnnouncesIt(t *testing.T) {
	for name, notice := range map[string]func(*fixture){
		"claim":  (*fixture).wantEnd,
		"status": func(f *fixture) { f.wantTotals(record.Totals{Succeeded: 2, DeadLettered: 1}) },
		"seal":   func(f *fixture) { f.Completion.OnSealed(f.t.Context(), f.Topic("jobs")) },
		"leader": func(f *fixture) { f.lead(time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			eachProfile(t, setup{}, func(f *fixture) {
				want := f.finish()
				f.wantAnnounced()
				for range 2 {
					f.Restart()
					notice(f)
					f.wantAnnounced(want)
				}
			})
		})
	}
}

func TestConcurrentAnnouncers(t *testing.T) {
	eachProfile(t, setup{}, func(f *fixture) {
		want, m := f.finish(), f.Topic("jobs")
		var wg sync.WaitGroup
		for range 8 {
			p := f.NewProcess()
			wg.Go(func() { p.Claim("jobs", "work", 1) })
			wg.Go(func() { f.Must(p.Completion.Visit(f.t.Context(), m)) })
		}
		wg.Wait()
		f.wantAnnounced(want)
	})
}

// interruptedStore runs a function before its first transaction.
type interruptedStore struct {
	meta.Store
	interrupt func()
}

func (s interruptedStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.interrupt()
	return s.Store.Transact(ctx, ops)
}

func TestWriteJustBeforeTheAnnouncement(t *testing.T) {
	for name, c := range map[string]struct {
		write     func(*fixture)
		announced bool
	}{
		"another announcement": {(*fixture).wantEnd, true},
		"pause":                {func(f *fixture) { f.Must(f.Topics.PauseSubscription(f.t.Context(), "jobs", "work", true)) }, true},
		"seek":                 {func(f *fixture) { f.Must(f.Topics.Seek(f.t.Context(), "jobs", "work", topics.Start{})) }, false},
		"deletion":             {func(f *fixture) { f.Must(f.Topics.DeleteSubscription(f.t.Context(), "jobs", "work")) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			eachProfile(t, setup{}, func(f *fixture) {
				want := []record.Totals{f.finish()}
				p := f.NewProcess(testsys.WithMeta(interruptedStore{f.Meta, sync.OnceFunc(func() { c.write(f) })}))
				f.Must(p.Completion.Visit(f.t.Context(), f.Topic("jobs")))
				if !c.announced {
					want = nil
				}
				f.wantAnnounced(want...)
			})
		})
	}
}

func TestStaleAnnouncerLeavesTheNextRoundAlone(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		f.finish()
		stale := f.Topic("jobs")
		f.Must(f.Topics.Seek(f.t.Context(), "jobs", "work", topics.Start{}))
		f.Completion.OnEnd(f.t.Context(), stale, stale.Subscriptions["work"])
		f.wantAnnounced()
	})
}

func TestEndComesAfterTheLastWorkerHasDied(t *testing.T) {
	const jobs = 300 // more than one claim dead-letters
	for name, s := range map[string]setup{
		"one record":   {},
		"leaves":       {deps: system.Deps{MaxCursorBytes: 100}},
		"ordered":      {deps: system.Deps{MaxCursorBytes: 100}, sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}},
		"rate limited": {sub: topics.SubscriptionConfig{RateLimit: record.RateLimit{Deliveries: jobs, Period: time.Hour, Burst: jobs}}},
	} {
		t.Run(name, func(t *testing.T) {
			s.sub.VisibilityTimeout = 20 * time.Minute
			eachProfile(t, s, func(f *fixture) {
				f.send(jobs/2, produce.Message{})
				f.split()
				f.send(jobs/2, produce.Message{})
				f.seal()
				f.ack(f.claim(jobs / 2)...)
				for range 5 {
					f.claim(jobs / 10)
				}
				f.lead(19 * time.Minute)
				f.wantAnnounced()
				f.Restart()
				f.lead(2 * time.Minute)
				f.wantAnnounced(record.Totals{Succeeded: jobs / 2, DeadLettered: jobs / 2})
			})
		})
	}
}

func TestLeaderDeliversNothing(t *testing.T) {
	eachProfile(t, setup{}, func(f *fixture) {
		f.send(1, produce.Message{TTL: time.Minute})
		f.send(1, produce.Message{})
		f.seal()
		f.lead(time.Hour)
		if end, more, err := f.Consume.Drain(f.t.Context(), f.Topic("jobs"), f.sub()); end || more || err != nil {
			f.t.Errorf("got end %t, more %t and %v from a drain", end, more, err)
		}
		f.lead(3 * time.Hour)
		if next, err := f.Completion.Visit(f.t.Context(), f.Topic("jobs")); next.Sub(f.Millis()) != 15*time.Minute || err != nil {
			f.t.Errorf("after hours without a worker, got the next visit in %s and %v", next.Sub(f.Millis()), err)
		}
		f.wantAnnounced()
		f.ack(f.claim(1)...) // its only delivery
		f.lead(16 * time.Minute)
		f.wantAnnounced(record.Totals{Succeeded: 1, Removed: 1})
	})
}

func TestVisitsEndWithTheAnnouncement(t *testing.T) {
	eachProfile(t, setup{}, func(f *fixture) {
		f.finish()
		f.lead(time.Hour)
		if next, err := f.Completion.Visit(f.t.Context(), f.Topic("jobs")); next != 0 || err != nil {
			f.t.Errorf("got the next visit at %d and %v, want none", next, err)
		}
	})
}

func TestPausedSubscriptionAnnouncesItsEndButMovesNothing(t *testing.T) {
	eachProfile(t, setup{}, func(f *fixture) {
		f.send(1, produce.Message{})
		f.seal()
		receipts := f.claim(1)
		f.Must(f.Topics.PauseSubscription(f.t.Context(), "jobs", "work", true))
		f.lead(5 * time.Minute)
		f.wantTotals(record.Totals{})
		f.ack(receipts...)
		f.lead(2 * time.Minute)
		f.wantAnnounced(record.Totals{Succeeded: 1})
	})
}

func TestDelayedJobs(t *testing.T) {
	delays := setup{topic: topics.Config{MaxDelay: time.Hour, Delays: record.DelaysAllowed}}
	sendDelayed := func(f *fixture) {
		f.send(1, produce.Message{})
		f.send(2, produce.Message{Delay: 10 * time.Minute, HasDelay: true})
		f.ack(f.claim(1)...)
	}
	t.Run("kept", func(t *testing.T) {
		eachProfile(t, delays, func(f *fixture) {
			sendDelayed(f)
			f.seal()
			f.lead(15 * time.Minute)
			f.wantAnnounced()
			f.ack(f.claim(2)...)
			f.lead(2 * time.Minute)
			f.wantAnnounced(record.Totals{Succeeded: 3})
		})
	})
	t.Run("dead-lettered by the seal", func(t *testing.T) {
		eachProfile(t, delays, func(f *fixture) {
			sendDelayed(f)
			f.Must(f.Delay.Seal(f.t.Context(), "jobs", true))
			f.wantEnd()
			f.wantAnnounced(record.Totals{Succeeded: 1, DeadLettered: 2})
		})
	})
}

func TestBlockedCompletionTopicDelaysTheAnnouncement(t *testing.T) {
	for name, block := range map[string]func(*fixture) (unblock func()){
		"fenced": func(f *fixture) func() {
			f.Must(f.Topics.Fence(f.t.Context(), "done", "token", nil))
			return func() { f.Must(f.Topics.Fence(f.t.Context(), "done", "", nil)) }
		},
		"deleted": func(f *fixture) func() {
			f.Must(f.Topics.Delete(f.t.Context(), "done"))
			return func() { f.CreateTopic("done", topics.Config{}) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachProfile(t, setup{}, func(f *fixture) {
				want, unblock := f.finish(), block(f)
				f.wantEnd()
				f.lead(3 * time.Hour)
				f.wantTotals(want)
				if !f.sub().AwaitsAnnouncement() {
					f.t.Fatal("the end counts as announced")
				}
				unblock()
				f.lead(16 * time.Minute)
				f.wantAnnounced(want)
			})
		})
	}
}

func TestFaultAtEachStep(t *testing.T) {
	for name, profile := range map[string]system.Profile{"embedded": system.Embedded(), "lambda": system.Lambda()} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				simulate(t, setup{deps: system.Deps{Profile: profile}}, func(f *fixture) {
					f.send(6, produce.Message{})
					f.seal()
					receipts, m := append(f.claim(3), f.claim(3)...), f.Topic("jobs")
					work := func(ctx context.Context, p *testsys.Process) { // a worker repeats what has failed
						_, _ = p.Consume.Ack(ctx, "jobs", "work", receipts[:1])
						_, _ = p.Consume.Ack(ctx, "jobs", "work", receipts[1:4])
						_, _ = p.Consume.Release(ctx, "jobs", "work", receipts[4:5], consume.ReleaseOptions{})
					}
					ctx, cancel := context.WithTimeout(f.t.Context(), time.Hour)
					defer cancel()
					faulty := f.NewProcess(testsys.WithFaults(plan))
					work(ctx, faulty)
					work(f.t.Context(), f.Process)
					f.Advance(time.Minute) // the last claim expires
					_, _ = faulty.Completion.Visit(ctx, m)
					if len(plan.Fired()) == 0 && len(f.announcements()) == 0 {
						f.t.Error("the end was not announced")
					}
					plan.Heal()
					f.lead(2 * time.Minute)
					f.wantAnnounced(record.Totals{Succeeded: 4, DeadLettered: 2})
				})
			})
		})
	}
}
