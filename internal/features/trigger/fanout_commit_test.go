package trigger_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// eachCommitMode runs a test with the appends of a cursor group inside its transactions, and after them.
func eachCommitMode(t *testing.T, test func(*testing.T, setup)) {
	t.Helper()
	t.Run("transactions", func(t *testing.T) { test(t, setup{transactions: true}) })
	t.Run("pending appends", func(t *testing.T) { test(t, setup{}) })
}

// inGroupOrder sorts subscriptions in the order in which their group advances them.
func (f *fixture) inGroupOrder(names []string) []string {
	subs := f.Topic("t").Subscriptions
	return slices.SortedFunc(slices.Values(names), func(a, b string) int { return strings.Compare(string(subs[a].ID), string(subs[b].ID)) })
}

// countCalls returns how many of a plan's calls contain an op and a key.
func countCalls(plan *fault.Plan, op, key string) (n int) {
	for _, c := range plan.Calls() {
		if strings.Contains(c.Op, op) && strings.Contains(c.Key, key) {
			n++
		}
	}
	return n
}

// interpose makes new dispatchers run before ahead of each store call that matches the rule.
func (f *fixture) interpose(rule fault.Rule, before func()) *fault.Plan {
	rule.Fault = fault.Delay
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { before() }}, rule)
	f.injectFaults(plan)
	return plan
}

func TestFanOutIsExactlyOnceAcrossASplitWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateFanOut(t, setup{transactions: true}, 2, false, func(f *fixture, names []string) {
			f.setEventCopies(0)
			f.send(7)
			f.Must(f.Scale.Split(f.ctx, scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID, Into: 2}))
			f.send(7)
			time.Sleep(sec)
			f.setEventCopies(1)
			f.injectFaults(plan)
			f.send(1)
			f.after(15 * sec)
			f.wantFannedOut(15, names...)
		})
	}, fault.FailBefore, fault.FailAfter)
}

func TestOnlyTheMemberWithAFailingDestinationLeaves(t *testing.T) {
	fence := func(f *fixture, name, token string) { f.Must(f.Topics.Fence(f.ctx, name, token, nil)) }
	failAppends := func(kind fault.Fault) func(*fixture, string) (*fault.Plan, func()) {
		return func(f *fixture, name string) (*fault.Plan, func()) {
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Key: record.HeadPK(f.Topic(name).Open[0].ID), Fault: kind})
			f.injectFaults(plan)
			return plan, plan.Heal
		}
	}
	for name, hinder := range map[string]func(f *fixture, name string) (_ *fault.Plan, end func()){
		"throttled":   failAppends(fault.Throttle),
		"unavailable": failAppends(fault.FailBefore),
		"fenced during the commit": func(f *fixture, name string) (*fault.Plan, func()) {
			return f.interpose(fault.Rule{Op: "put group position", Nth: 1}, func() { fence(f, name, "writer") }), func() { fence(f, name, "") }
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachCommitMode(t, func(t *testing.T, s setup) {
				var called, finished atomic.Int64
				s.configure = func(d *system.Deps) {
					d.Triggers.OnCall = func(c trigger.Call) { called.Add(int64(c.Messages - c.Failed)) }
					d.Finished = func(_ *record.Subscription, acknowledged, _ int) { finished.Add(int64(acknowledged)) }
				}
				simulateFanOut(t, s, 5, false, func(f *fixture, names []string) {
					names = f.inGroupOrder(names)
					f.send(1)
					f.after(5 * sec)
					plan, end := hinder(f, names[2])
					f.send(2)
					f.after(5 * sec)
					for i, name := range names {
						left := countCalls(plan, "put cursor", string(f.Topic("t").Subscriptions[name].ID))
						want := "[0 3]"
						if i == 2 {
							want = "[1 1]"
						}
						f.want("times that it has left, messages: "+name, []int{left, f.remaining(name)}, want)
					}
					end()
					f.runMinutes(1)
					f.want("messages in the metrics of calls and acks", []int64{called.Load(), finished.Load()}, "[15 15]")
					f.wantFannedOut(3, names...)
				})
			})
		})
	}
}

// q0 leaves because its destination is missing. q1 accepts no message, so the group then advances without an append.
func TestLeavingMemberSkipsNothingWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateFanOut(t, setup{}, 2, true, func(f *fixture, _ []string) {
			f.Must(f.Topics.Delete(f.ctx, "q0"))
			f.injectFaults(plan)
			m := numbered(0, 1)[0]
			m.Headers = map[string]string{"to": "q0"}
			f.produce(m)
			f.after(eventLatency + ms)
			plan.Heal()
			f.CreateTopic("q0", topics.Config{})
			f.Subscribe("q0", "s", byKey)
			f.runMinutes(2)
			f.wantFannedOut(1, "q0")
			f.wantFannedOut(0, "q1")
		})
	}, fault.FailBefore)
}

func TestDispatcherReportsAPositionThatCannotBeWritten(t *testing.T) {
	simulateFanOut(t, setup{}, 1, true, func(f *fixture, _ []string) {
		f.send(1)
		f.after(5 * sec)
		f.injectFaults(fault.NewPlan(fault.Options{}, fault.Rule{Op: "put group position", Nth: 1, Times: 1000, Fault: fault.FailBefore}))
		f.send(1)
		errs := f.after(time.Minute).errs
		f.want(fmt.Sprint("one store error in ", errs), len(errs) == 1 && queue.Is(errs[0], queue.KindUnavailable), true)
	})
}

func TestFanOutReadsMessagesThatHaveLeftTheHead(t *testing.T) {
	simulateFanOut(t, setup{}, 1, false, func(f *fixture, names []string) {
		f.send(3)
		head, err := f.Produce.Log.Head(f.ctx, f.Topic("t").Open[0].ID)
		f.Must(err)
		f.Must(f.Produce.Log.Roll(f.ctx, head))
		f.after(sec)
		f.wantFannedOut(3, names...)
	})
}

func TestFanOutUsesTheFewestTransactionsThatFit(t *testing.T) {
	for name, c := range map[string]struct {
		heldBytes  int64
		maxAppends int
		dedupIDs   int
		want       string
	}{
		"all at once":           {want: "[5]"},
		"memory for two copies": {heldBytes: 16 << 10, want: "[2 2 1]"},
		"ops for two copies":    {dedupIDs: 40, want: "[2 2 1]"},
		"bytes for two copies":  {maxAppends: 2, want: "[5 2 3 1 2]"},
	} {
		s := setup{configure: func(d *system.Deps) {
			d.Profile = system.Profile{}
			d.Triggers.MaxHeldBytes = c.heldBytes
		}}
		simulateFanOut(t, s, 0, false, func(f *fixture, names []string) {
			for i := range 5 {
				names = append(names, fmt.Sprint("q", i))
				f.CreateTopic(names[i], destinations["dedup"])
				f.Subscribe(names[i], "s", byKey)
				f.addForward(names[i], names[i], false)
			}
			var sizes []int
			f.rejectTransactions(func(ops []meta.Op) error {
				appends := len(slices.DeleteFunc(slices.Clone(ops), func(op meta.Op) bool { return op.Name() != "append" }))
				if appends > 0 {
					f.locked(func() { sizes = append(sizes, appends) })
				}
				if c.maxAppends > 0 && appends > c.maxAppends {
					return queue.TooLarge("transaction", 1, 2)
				}
				return nil
			})
			f.produce(numbered(0, max(c.dedupIDs, 1))...)
			f.after(5 * sec)
			f.want(name+": appends in each transaction", sizes, c.want)
			f.wantFannedOut(max(c.dedupIDs, 1), names...)
		})
	}
}

func TestPauseStopsASlowBatchBetweenItsTransactions(t *testing.T) {
	eachCommitMode(t, func(t *testing.T, s setup) {
		for name, heldBytes := range map[string]int64{"one destination": 0, "memory for one copy": 8 << 10} {
			s.configure = func(d *system.Deps) { d.Triggers.MaxHeldBytes = heldBytes }
			simulateFanOut(t, s, 1, false, func(f *fixture, _ []string) {
				f.addForward("again", "q0", false)
				last := f.inGroupOrder([]string{"q0", "again"})[1]
				f.send(1)
				f.after(5 * sec)
				f.interpose(fault.Rule{Op: "put group position", Nth: 1}, func() { time.Sleep(3 * sec) })
				f.send(1)
				time.Sleep(100 * ms)
				f.setEventCopies(0)
				f.Must(f.Topics.PauseSubscription(f.ctx, "t", last, true))
				f.after(10 * sec)
				f.want(name+": copies during the pause", f.remaining("q0"), 3)
				f.setEventCopies(1)
				f.Must(f.Topics.PauseSubscription(f.ctx, "t", last, false))
				f.want("errors", f.after(5*sec).errs, "[]")
				f.want(name+": copies at the end", f.remaining("q0"), 4)
			})
		}
	})
}

func TestPauseStopsADispatcherThatStallsBeforeItsBatch(t *testing.T) {
	simulateFanOut(t, setup{}, 1, false, func(f *fixture, _ []string) {
		plan := f.interpose(fault.Rule{Op: "put group members", Nth: 1}, func() { time.Sleep(3 * sec) })
		f.send(1)
		time.Sleep(100 * ms)
		f.setEventCopies(0)
		f.Must(f.Topics.PauseSubscription(f.ctx, "t", "q0", true))
		f.after(10 * sec)
		f.want("stalls, copies", []int{len(plan.Fired()), f.remaining("q0")}, "[1 0]")
	})
}

func TestSegmentsAreServedConcurrentlyOnlyWithPendingAppends(t *testing.T) {
	for name, c := range map[string]struct {
		transactions bool
		heldBytes    int64
		want         int
	}{
		"transactions":    {transactions: true, want: 1},
		"pending appends": {want: 3},
		"memory for two":  {heldBytes: 16 << 20, want: 2},
		"little memory":   {heldBytes: 1 << 20, want: 1},
	} {
		s := setup{transactions: c.transactions, topic: topics.Config{MinSegments: 3}, configure: func(d *system.Deps) { d.Triggers.MaxHeldBytes = c.heldBytes }}
		simulateFanOut(t, s, 1, false, func(f *fixture, names []string) {
			plan := f.interpose(fault.Rule{Op: "get", Key: "p/"}, func() { time.Sleep(100 * ms) })
			f.setEventCopies(0)
			for i, seg := range f.Topic("t").Open {
				m := numbered(i, i+1)[0]
				for !seg.Range.Contains(queue.SlotOf(m.Key)) {
					m.Key = append(m.Key, 'k')
				}
				f.produce(m)
			}
			f.setEventCopies(1)
			f.wake(trigger.Event{TopicID: f.Topic("t").ID(), Topic: "t"})
			f.after(eventLatency + 50*ms)
			f.want(name+": payloads being read", len(plan.Fired()), c.want)
			f.after(5 * sec)
			f.wantFannedOut(3, names...)
		})
	}
}

func TestDispatcherWaitsBrieflyForThePendingAppendsOfAnother(t *testing.T) {
	// A barrier is an append too, and an aborted append is repeated together with the second message.
	for stall, appends := range map[time.Duration]int{200 * ms: 2, 900 * ms: 3} {
		simulateFanOut(t, setup{}, 1, false, func(f *fixture, names []string) {
			plan := f.interpose(fault.Rule{Op: "append", Nth: 1}, func() { time.Sleep(stall) })
			f.send(1)
			time.Sleep(150 * ms)
			f.wake(trigger.Event{TopicID: f.Topic("t").ID(), Topic: "t"})
			f.setEventCopies(0)
			f.send(1)
			f.after(200 * ms)
			f.want(fmt.Sprint("messages, appends after a stall of ", stall), []int{f.remaining("q0"), countCalls(plan, "append", "")}, []int{2, appends})
			f.after(5 * sec)
			f.wantFannedOut(2, names...)
		})
	}
}

// A backlog that has filled the disk could otherwise never reach its consumers.
func TestForwardMayUseTheDiskReserve(t *testing.T) {
	for window, acks := range map[time.Duration]int{ms: 1, 0: 0} { // a batch window keeps a forward out of cursor groups
		const reserve = 1 << 20
		var free atomic.Int64
		free.Store(2 * reserve)
		disk := diskspace.New("", diskspace.Options{Reserve: reserve, Measure: func(string) (int64, int64, error) { return 1 << 30, free.Load(), nil }})
		simulateFanOut(t, setup{transactions: true, configure: func(d *system.Deps) { d.Disk = disk }}, 1, false, func(f *fixture, names []string) {
			f.Must(f.Triggers.Put(f.ctx, "t", names[0], trigger.Config{Topic: names[0], BatchWindow: window}))
			f.after(5 * sec)
			f.send(3)
			free.Store(reserve - 1)
			f.after(5 * sec)
			f.want("acks outside a group", f.dispatchers.Snapshot().Ops("settle"), acks)
			f.wantFannedOut(3, names...)
		})
	}
}

// endpointConfig returns the trigger of an SNS subscriber that cannot share a transaction.
func endpointConfig() trigger.Config {
	return trigger.Config{SNS: record.SNSSubscription{Protocol: "lambda", Endpoint: "arn:aws:lambda:us-east-1:000000000000:function:f"}}
}

// oddTarget is a trigger.Filter that accepts the messages with odd numbers.
type oddTarget struct{ trigger.Target }

func (oddTarget) Accepts(_ string, m *trigger.Message) bool { return numberOf(*m)%2 == 1 }

func TestEndpointLeavesItsGroupOnlyForMessagesThatItAccepts(t *testing.T) {
	filter := func(d *system.Deps) {
		unfiltered := d.Triggers.Target
		d.Triggers.Target = func(c trigger.Config) (trigger.Target, error) {
			target, err := unfiltered(c)
			return oddTarget{target}, err
		}
	}
	simulate(t, setup{configure: filter}, func(f *fixture) {
		f.trigger = endpointConfig()
		f.trigger.SNS.FilterPolicy = `{"odd":["yes"]}`
		f.putTrigger("t")
		time.Sleep(5 * sec)
		for _, want := range []int{0, 1, 1, 2} {
			f.send(1)
			f.wantIdle(5*sec, want)
			f.want("times that it has left", f.dispatchers.Snapshot().Ops("put cursor"), want)
		}
	})
}

func TestSubscriberThatSeeksIntoArchivedSegmentsGetsAllMessagesAgain(t *testing.T) {
	simulateFanOut(t, setup{configure: func(d *system.Deps) { d.KeepSealed = 1 }}, 1, false, func(f *fixture, names []string) {
		for range 3 {
			f.send(7)
			f.MergeSegments(f.SplitSegment(f.Status("t").Open[0]))
			f.after(5 * sec)
		}
		f.wantFannedOut(21, names...)
		f.Must(f.Topics.DeleteSubscription(f.ctx, "t", "s")) // it would hold the segments back
		f.Must(f.Catalog.Archive(f.ctx, f.Status("t").Map))
		f.want("has archived segments", f.Status("t").Archived > 0, true)
		f.Must(f.Topics.Seek(f.ctx, "t", "q0", topics.Start{Kind: topics.StartEarliest}))
		f.after(15 * sec)
		f.wantFannedOut(21, names...)
	})
}
