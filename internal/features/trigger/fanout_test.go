package trigger_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// simulateFanOut gives the topic "t" n forwards. Each has the name of its destination: "q0", "q1" and so on. If filtered is
// set, a forward takes only the messages whose header "to" names it.
func simulateFanOut(t *testing.T, s setup, n int, filtered bool, test func(f *fixture, names []string)) {
	t.Helper()
	simulate(t, s, func(f *fixture) {
		f.Must(f.Triggers.Delete(f.ctx, "t", "s"))
		names := make([]string, n)
		for i := range names {
			names[i] = fmt.Sprint("q", i)
			f.CreateTopic(names[i], topics.Config{})
			f.Subscribe(names[i], "s", byKey)
			f.addForward(names[i], names[i], filtered)
		}
		test(f, names)
	})
}

func (f *fixture) addForward(name, to string, filtered bool) {
	n := topics.NewSubscription{Name: name, Config: byKey, Start: topics.Start{Kind: topics.StartLatest}}
	var err error
	if filtered {
		n.Config.Filter, err = queue.ParseFilter([]string{"to=" + name})
		f.Must(err)
	}
	n.Trigger, err = f.Triggers.Prepare(f.ctx, trigger.Config{Topic: to})
	f.Must(err)
	f.Must(f.Topics.CreateSubscriptionWith(f.ctx, "t", n, nil))
}

// wantMembers checks the size of the group of each open segment.
func (f *fixture) wantMembers(when string, want int) {
	f.t.Helper()
	for _, seg := range f.Topic("t").Open {
		g, err := f.Triggers.CursorGroups.Read(f.ctx, seg.ID)
		f.Must(err)
		f.want("members "+when, len(g.Members()), want)
	}
}

// wantFannedOut is wantForwarded for the named forwards.
func (f *fixture) wantFannedOut(n int, names ...string) {
	f.t.Helper()
	for _, name := range names {
		f.wantOnceInOrder(name, n)
		st, err := f.Backlog.Status(f.ctx, "t", name)
		f.Must(err)
		f.want("left for "+name, st.Ready+st.InFlight+st.Delayed, 0)
	}
}

// sendSteadily sends 20 messages a second.
func (f *fixture) sendSteadily(d time.Duration) {
	for range d / (50 * ms) {
		f.send(1)
		time.Sleep(50 * ms)
	}
}

func TestFanOutStoreCallsDoNotDependOnRejectingSubscribers(t *testing.T) {
	for _, n := range []int{4, 120} {
		simulateFanOut(t, setup{}, n, true, func(f *fixture, _ []string) {
			sendAndWait := func() {
				f.produce(produce.Message{Headers: map[string]string{"to": "q1"}})
				f.after(5 * sec)
			}
			sendAndWait()
			f.want("calls of a new process", opsDuring(f.dispatchers, sendAndWait),
				"append 1, get activity 1, get all head 2, get group members 1, get group position 1, get name 1, get payload 1, get trigger state 2, "+
					"put group position 2, put payload 1, put trigger state 2, query topic 3")
			f.want("events, messages in q0 and q1", []int{f.after(0).events, f.remaining("q0"), f.remaining("q1")}, "[2 0 2]")
			f.wantFannedOut(0, "q0")
			for name, want := range map[string]bool{"q0": false, "q1": true} {
				got, err := f.Triggers.Get(f.ctx, "t", name)
				f.Must(err)
				f.want("has a last success: "+name, got.Health.LastSuccess != 0, want)
			}
		})
	}
}

func TestFanOutContinuesABatchAfterAFaultBetweenItsTransactions(t *testing.T) {
	for _, kind := range []fault.Fault{fault.FailBefore, fault.CrashBefore, fault.CrashAfter, fault.Late} {
		simulateFanOut(t, setup{}, 110, false, func(f *fixture, names []string) {
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 2, Fault: kind})
			f.injectFaults(plan)
			f.send(3)
			f.locked(func() { f.wrap = nil })
			time.Sleep(15 * sec)
			f.send(2)
			time.Sleep(sec)
			plan.Release()
			f.want("faults", len(plan.Fired()), 1)
			f.wantFannedOut(5, names...)
			f.wantMembers("at the end", len(names))
		})
	}
}

func TestFanOutStoresOnePayloadForShortLivedDestinations(t *testing.T) {
	simulateFanOut(t, setup{}, 10, false, func(f *fixture, names []string) {
		for _, name := range names {
			f.Must(f.Topics.Update(f.ctx, name, wire.TopicPatch{Retention: &wire.Retention{Age: new(3600.0)}}))
		}
		f.send(3)
		time.Sleep(5 * sec)
		f.want("payloads written", f.dispatchers.Snapshot().Ops("put payload"), 1)
		f.wantFannedOut(3, names...)
		f.sweepAndAudit()
	})
}

// One transaction cannot append to a head twice, so each batch takes two.
func TestFanOutAppendsTwiceForTwoForwardsToOneTopic(t *testing.T) {
	checkTwoForwardsToOneTopic(t, fault.None)
}

func TestFanOutSurvivesAnInterruptedRecovery_Slow(t *testing.T) {
	checkTwoForwardsToOneTopic(t, fault.CrashAfter)
}

func checkTwoForwardsToOneTopic(t *testing.T, recoveryFaults ...fault.Fault) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateFanOut(t, setup{}, 1, false, func(f *fixture, _ []string) {
			f.addForward("again", "q0", false)
			f.injectFaults(plan)
			f.send(3)
			f.locked(func() { f.wrap = nil })
			time.Sleep(15 * sec)
			f.recoverWith(plan, func() {
				f.send(1)
				time.Sleep(sec)
			}, recoveryFaults...)
			f.want("copies", f.remaining("q0"), 8)
			f.wantMembers("at the end", 2)
		})
	})
}

// hangingStore delays the reads of one topic until released is closed.
type hangingStore struct {
	meta.Store
	topic    queue.TopicID
	released chan struct{}
}

func (s hangingStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == record.TopicPK(s.topic) {
		select {
		case <-s.released:
		case <-ctx.Done():
		}
	}
	return s.Store.Query(ctx, q)
}

func TestSubscriberLeavesAndRejoinsUnderSteadyTraffic(t *testing.T) {
	limitRate := func(f *fixture, limit wire.RateLimit) {
		f.Must(f.Topics.UpdateSubscription(f.ctx, "t", "q0", wire.SubscriptionConfig{RateLimit: &limit}))
	}
	for name, hinder := range map[string]func(*fixture) (end func()){
		"paused": func(f *fixture) func() {
			f.Must(f.Topics.PauseSubscription(f.ctx, "t", "q0", true))
			return func() { f.Must(f.Topics.PauseSubscription(f.ctx, "t", "q0", false)) }
		},
		"rate limit": func(f *fixture) func() {
			limitRate(f, wire.RateLimit{Deliveries: 2})
			return func() { limitRate(f, wire.RateLimit{}) }
		},
		"throttled destination": func(f *fixture) func() {
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Key: record.HeadPK(f.Topic("q0").Open[0].ID), Fault: fault.Throttle})
			f.injectFaults(plan)
			return plan.Heal
		},
		"hanging destination": func(f *fixture) func() {
			id, released := f.Topic("q0").ID(), make(chan struct{})
			f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return hangingStore{s, id, released} } })
			return func() { close(released) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFanOut(t, setup{awsLatency: true}, 3, false, func(f *fixture, names []string) {
				f.send(1)
				time.Sleep(2 * sec)
				f.wantMembers("at first", 3)
				end := hinder(f)
				f.sendSteadily(4 * sec)
				f.wantMembers("while q0 is behind", 2)
				wantBetween(f, "messages in q1", f.remaining("q1"), f.sent-5, f.sent)
				wantBetween(f, "messages in q0", f.remaining("q0"), 1, 15)
				end()
				f.sendSteadily(10 * sec)
				f.wantMembers("after q0 has caught up", 3)
				s := f.after(5 * sec)
				f.want("dispatchers, errors", []any{s.awake, s.errs}, "[0 []]")
				f.wantFannedOut(f.sent, names...)
			})
		})
	}
}

func TestFanOutFollowsSplitsAndHandsOver(t *testing.T) {
	simulateFanOut(t, setup{awsLatency: true, timeLimit: 41 * sec}, 3, false, func(f *fixture, names []string) {
		claims := opsDuring(f.dispatchers, func() {
			for range 3 {
				f.sendSteadily(3 * sec)
				f.send(2500) // the group is still in the old segment when the new ones get messages
				f.Must(f.Scale.Split(f.ctx, scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID, Into: 2}))
				f.send(20)
			}
			time.Sleep(5 * sec)
		})
		f.want("any ack in "+claims, strings.Contains(claims, "settle"), false)
		f.wantMembers("at the end", 3)
		f.wantFannedOut(f.sent, names...)
		f.sweepAndAudit()
	})
}

func TestFanOutPromotesDelayedMessages(t *testing.T) {
	simulateFanOut(t, setup{topic: destinations["delay"]}, 2, false, func(f *fixture, names []string) {
		f.send(3)
		time.Sleep(9 * sec)
		f.wantFannedOut(0, names...)
		time.Sleep(1100 * ms)
		f.wantFannedOut(3, names...)
	})
}

func TestMemberCanBeClaimedFromAndMoved(t *testing.T) {
	simulateFanOut(t, setup{}, 3, false, func(f *fixture, names []string) {
		f.send(2)
		time.Sleep(sec)
		f.setEventCopies(0)
		f.send(3)
		f.Ack("t", "q0", testsys.Receipts(f.Claim("t", "q0", 1))...)
		f.setEventCopies(1)
		f.Must(f.Topics.Seek(f.ctx, "t", "q1", topics.Start{Kind: topics.StartEarliest}))
		time.Sleep(5 * sec)
		for i, want := range []int{4, 7, 5} {
			f.want("messages in "+names[i], f.remaining(names[i]), want)
		}
		f.wantMembers("at the end", 3)
	})
}

func TestDamagedGroupStopsNoSubscriberThatCannotJoinIt(t *testing.T) {
	simulateFanOut(t, setup{}, 2, false, func(f *fixture, _ []string) {
		f.Must(f.Topics.UpdateSubscription(f.ctx, "t", "q1", wire.SubscriptionConfig{RateLimit: &wire.RateLimit{Deliveries: 100, Period: 1}}))
		f.send(1)
		time.Sleep(5 * sec)
		m := f.Topic("t")
		f.Records.Damage(record.GroupMembersKey(m.Open[0].ID))
		f.send(1)
		time.Sleep(sec)
		f.want("messages in q0 and q1", []int{f.remaining("q0"), f.remaining("q1")}, "[1 2]")
		f.Must(cursorgroup.Dissolve(f.ctx, f.Records, f.IDs, m.Open[0].ID, []queue.SubscriptionID{m.Subscriptions["q0"].ID}))
		time.Sleep(5 * sec)
		f.wantMembers("after the repair", 1)
		f.wantFannedOut(2, "q0", "q1")
	})
}

func TestFanOutPassesOverNoMessageSilently(t *testing.T) {
	for name, c := range map[string]struct {
		spoil            func(*fixture)
		dropped, waiting uint64
	}{
		"too old": {spoil: func(*fixture) { time.Sleep(2 * time.Hour) }, dropped: 1},
		"unreadable": {waiting: 1, spoil: func(f *fixture) {
			head, _, err := meta.Fetch[*record.Head](f.ctx, f.Records, record.HeadKey(f.Topic("t").Open[0].ID))
			f.Must(err)
			f.Records.Damage(record.PayloadKey(head.Tail[0].Object))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFanOut(t, setup{topic: topics.Config{Retention: record.Retention{Age: time.Hour}}}, 2, false, func(f *fixture, names []string) {
				f.setEventCopies(0)
				f.send(1)
				c.spoil(f)
				f.setEventCopies(1)
				f.send(1)
				time.Sleep(sec)
				for _, name := range names {
					st, err := f.Backlog.Status(f.ctx, "t", name)
					f.Must(err)
					f.want("forwarded, dropped, waiting", []any{f.remaining(name), st.Dropped, st.Delayed}, []any{1, c.dropped, c.waiting})
				}
			})
		})
	}
}

// Without batched reads, a busy SNS topic would spend more time on reading its messages than on signing them.
func TestFanOutReadsSinglySentMessagesInBatches(t *testing.T) {
	simulateFanOut(t, setup{}, 2, false, func(f *fixture, names []string) {
		f.setEventCopies(0)
		for range 149 {
			f.send(1)
		}
		f.after(sec)
		f.setEventCopies(1)
		f.send(1)
		f.after(5 * sec)
		used := f.dispatchers.Snapshot()
		f.want("batched and single reads", []any{used.Ops("get all payload"), used.Ops("get payload")}, "[2 0]")
		f.wantFannedOut(150, names...)
	})
}

func TestFanOutReadsSmallObjectsOnceAndConcurrently(t *testing.T) {
	simulateFanOut(t, setup{awsLatency: true}, 1, false, func(f *fixture, _ []string) {
		const objects = 128 // eight at a time would take a second
		f.setEventCopies(0)
		for range objects {
			body := make([]byte, 10_000)
			f.Must(rand.NewChaCha8([32]byte{}).Read(body))
			f.produce(produce.Message{Body: body})
		}
		f.after(sec)
		f.setEventCopies(1)
		f.send(1)
		f.after(sec)
		f.want("reads", f.dispatchers.Snapshot().Total().Gets, objects)
		f.after(5 * sec)
		f.want("reads, copies", []any{f.dispatchers.Snapshot().Total().Gets, f.remaining("q0")}, []any{objects, objects + 1})
	})
}
