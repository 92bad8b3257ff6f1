package maintenance_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestStoreCallsDoNotDependOnQuietTopics(t *testing.T) { testStoreCalls(t, 1, 300) }

func TestStoreCallsDoNotDependOnQuietTopics_Slow(t *testing.T) { testStoreCalls(t, 10_000, 100_000) }

func testStoreCalls(t *testing.T, sizes ...int) {
	for _, n := range sizes {
		simulate(t, func(f *fixture) {
			f.create(numbered(n)...)
			f.create("z")
			f.WantOps("an idle tick", "query 1", func() { f.tick() })
			f.Send("z", produce.Message{})
			f.drain("z")
			const visit = "get all head 1, get cursor 1, get head 1, query activity 1, query topic 1"
			f.WantOps("the first tick after a message", visit, func() { f.tick() })
			f.WantOps("the second", visit, func() { f.tick() })
			f.WantOps("the third", "delete activity 1, query activity 1, query topic 1", func() { f.tick() })
			f.WantOps("the fourth", "query 1", func() { f.tick() })
		})
	}
}

func TestWorkIsDoneOnTime(t *testing.T) {
	for name, c := range map[string]struct {
		cause func(f *fixture)
		done  func(f *fixture) bool
		ticks int
	}{
		"lost wake-up event": {
			func(f *fixture) { f.Send("z", produce.Message{}) }, func(f *fixture) bool { return f.woken["z"] }, 1,
		},
		"trigger of a delayed message": { // it is woken in the tick before, and waits for the message itself
			func(f *fixture) { f.sendIn("z", 90*time.Minute+30*time.Second) }, func(f *fixture) bool { return f.woken["z"] }, 90,
		},
		"delayed message": {
			func(f *fixture) { f.sendIn("q000000", 90*time.Minute+30*time.Second) }, func(f *fixture) bool { return f.Status("q000000").Messages == 1 }, 91,
		},
		"stuck queue": {
			func(f *fixture) { f.Send("q000000", produce.Message{}) },
			func(f *fixture) bool {
				return f.leader.Overview.Summary().Errors["subscription q000000/s"] == "no_consumer"
			}, 16,
		},
	} {
		for _, restarts := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", new leaders: ", restarts), func(t *testing.T) {
				simulate(t, func(f *fixture) {
					f.create(append(numbered(3), "z")...)
					f.addTrigger("z")
					f.ticks(5)
					c.cause(f)
					wantEqual(f.t, "ticks", f.ticksUntil(100, func() bool {
						done := c.done(f)
						if restarts {
							f.newLeader()
						}
						return done
					}), c.ticks)
				})
			})
		}
	}
}

func TestWaitingDelayedMessageCostsNoVisit(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("a")
		f.sendIn("a", 24*time.Hour)
		f.ticks(5)
		f.newLeader()
		wantEqual(f.t, "visits of a new leader", f.tick().Visits, 0)
	})
}

func TestAgesFollowMessagesUntilTheyAreAcknowledged(t *testing.T) {
	simulate(t, func(f *fixture) {
		want := func(ages string) {
			f.t.Helper()
			f.tick()
			wantEqual(f.t, "ages", fmt.Sprint(f.leader.Overview.Summary().Ages), "map["+ages+"]")
		}
		f.create("a")
		f.Subscribe("a", "slow", topics.SubscriptionConfig{})
		want("")
		f.Send("a", produce.Message{TTL: 90 * time.Second})
		want("a/s:1m0s a/slow:1m0s")
		want("") // it has expired
		f.Send("a", produce.Message{})
		f.Claim("a", "s", 10) // for 30 seconds
		want("a/s:1m0s a/slow:1m0s")
		f.drain("a")
		want("a/slow:2m0s")
		f.Must(f.Topics.Seek(f.ctx, "a", "s", topics.Start{}))
		f.Must(f.Topics.DeleteSubscription(f.ctx, "a", "slow"))
		want("a/s:3m0s")
		f.Must(f.Topics.Rename(f.ctx, "a", "b", false))
		want("b/s:4m0s")
		f.Must(f.Topics.Delete(f.ctx, "b"))
		want("")
	})
}

// Each leader has time for a few dozen of the active topics, and remembers nothing.
func TestRunsThatAreOutOfTimeReachEveryTopic(t *testing.T) {
	simulate(t, func(f *fixture) {
		names := numbered(100)
		f.create(names...)
		for _, name := range names {
			f.addTrigger(name)
			f.Send(name, produce.Message{})
		}
		f.Advance(10 * time.Minute)
		f.options.Budget = 5 * time.Second
		f.ticksUntil(5, func() bool {
			f.newLeader(testsys.WithMeta(slowStore{f.Meta, time.Second}))
			return len(f.woken) == len(names)
		})
	})
}

func TestRunPromotesABacklogInSeveralTurns(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("a")
		for range 1000 {
			f.sendIn("a", time.Second)
		}
		f.newLeader(testsys.WithMeta(slowStore{f.Meta, 2 * time.Second}))
		wantEqual(f.t, "promoted", f.tick().Promoted, 1000)
	})
}

// A leader fails at any step of five ticks. Another one finishes its work without the repair scan, and empties the index.
func TestWorkSurvivesEveryFaultOfTheLeader(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(f *fixture) {
			f.create("a", "b")
			f.sendIn("a", 20*time.Minute)
			f.Send("b", produce.Message{})
			f.drain("b")
			f.newLeader(testsys.WithFaults(plan))
			for range 4 {
				_, _ = f.tryTick()
			}
			if plan.Crashed() {
				f.newLeader()
			}
			plan.Heal()
			wantEqual(f.t, "ticks", f.ticksUntil(30, func() bool { return f.Status("a").Messages == 1 }), 16)
			f.drain("a")
			f.ticksUntil(5, func() bool { return len(f.index()) == 0 })
		})
	})
}

// beforeDelete calls a function before the first deletion of an entry.
type beforeDelete struct {
	meta.Store
	do func()
}

func (s *beforeDelete) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if do := s.do; do != nil && op.Name() == "delete activity" {
		s.do = nil
		do()
	}
	return s.Store.Apply(ctx, op)
}

func TestMessageDuringTheLastVisitKeepsTheEntry(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("a")
		f.addTrigger("a")
		f.newLeader(testsys.WithMeta(&beforeDelete{f.Meta, func() { f.Send("a", produce.Message{}) }}))
		wantEqual(f.t, "ticks", f.ticksUntil(10, func() bool { return f.woken["a"] }), 4)
	})
}

func TestTopicIsFoundWithoutItsName(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("a", "b")
		f.Send("b", produce.Message{})
		f.clearIndex()
		f.Must(f.NewProcess().Activity.Touch(f.ctx, f.Topic("b").ID()))
		f.tick()
		wantEqual(f.t, "age", f.leader.Overview.Summary().Ages["b/s"], time.Minute)
	})
}

func TestJobsRunWhenTheyAreDue(t *testing.T) {
	simulate(t, func(f *fixture) {
		var minutes []time.Duration
		start := time.Now()
		f.options.Tasks = map[queue.TopicID]maintenance.Task{activity.Schedules: func(ctx context.Context) (queue.Millis, error) {
			minutes = append(minutes, time.Since(start)/time.Minute)
			report, err := f.leader.Schedules.Run(ctx)
			return report.Next, err
		}}
		f.create("a")
		f.ticks(5)
		f.Must(f.Schedules.Put(f.ctx, "a", "s", record.Timing{Interval: 30 * time.Minute}, record.ScheduledMessage{}))
		f.ticks(40)
		wantEqual(f.t, "minutes with a run", fmt.Sprintf("%d", minutes), "[6 7 8 35 36 37 38]")
		wantEqual(f.t, "messages", f.Status("a").Messages, 1)
	})
}

func TestLeaderWhoseClockWasAheadResumes(t *testing.T) {
	simulate(t, func(f *fixture) {
		ahead := 1000 * time.Hour
		f.newLeader(func(d *system.Deps) { d.Clock = func() time.Time { return f.Now().Add(ahead) } })
		f.create("a")
		f.addTrigger("a")
		f.ticks(2)
		ahead = 0
		f.Send("a", produce.Message{})
		wantEqual(f.t, "ticks", f.ticksUntil(5, func() bool { return f.woken["a"] }), 1)
	})
}

func TestOverdueWorkIsReported(t *testing.T) {
	for want, cause := range map[string]func(f *fixture){
		"[]": func(f *fixture) { f.Send("a", produce.Message{}) }, // a backlog is the subscription's problem
		"[topics]": func(f *fixture) {
			f.Send("a", produce.Message{})
			f.Must(f.Records.Apply(f.ctx, meta.Delete{Key: record.HeadKey(f.Topic("a").Open[0].ID), Kind: meta.KindHead}))
		},
		"[schedules]": func(f *fixture) {
			f.Must(f.Schedules.Put(f.ctx, "a", "s", record.Timing{Interval: time.Hour}, record.ScheduledMessage{}))
			f.options.Tasks = map[queue.TopicID]maintenance.Task{
				activity.Schedules: func(context.Context) (queue.Millis, error) { return 0, errors.New("failed") },
			}
		},
	} {
		t.Run(want, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.create("a")
				cause(f)
				for minute := 1; minute <= 180; minute++ {
					report, _ := f.tryTick()
					elsewhere, err := f.Maintenance.Overdue(f.ctx)
					f.Must(err)
					if got := fmt.Sprint(report.Overdue); got != fmt.Sprint(elsewhere) || (got == want) != (minute >= 15 || want == "[]") {
						f.t.Fatalf("minute %d: the leader reports %s, and another process %s", minute, got, elsewhere)
					}
				}
			})
		})
	}
}

func TestMissingLeaderIsReported(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("a")
		f.sendIn("a", time.Minute)
		f.Advance(3 * time.Hour)
		problems := f.Maintenance.Problems(f.ctx)
		const want = "Background work is overdue: delayed messages, triggers or checks of some topics; the scan of all topics."
		if len(problems) != 1 || problems[0].Cause != want {
			f.t.Errorf("got %+v", problems)
		}
		f.ticks(2) // the promotion in the first changes the entry
		wantEqual(f.t, "problems after the leader is back", len(f.Maintenance.Problems(f.ctx)), 0)
	})
}
