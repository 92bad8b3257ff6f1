package trigger_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// rollDestination rolls the head of the topic "to", which evicts its idle producers. A roll needs a new message.
func (f *fixture) rollDestination(m produce.Message) {
	f.Send("to", m)
	head, err := f.Produce.Log.Head(f.ctx, f.Topic("to").Open[0].ID)
	f.Must(err)
	f.Must(f.Produce.Log.Roll(f.ctx, head))
}

func TestPendingAppendIsResolvedWhateverHappensMeanwhile(t *testing.T) {
	for name, meanwhile := range map[string]func(*fixture){
		"nothing": func(*fixture) {},
		"a month": func(*fixture) { time.Sleep(30 * 24 * time.Hour) },
		"a split of the destination": func(f *fixture) {
			f.Must(f.Scale.Split(f.ctx, scale.SplitRequest{Topic: "to", Segment: f.Topic("to").Open[0].ID, Into: 2}))
		},
		"a native claim": func(f *fixture) {
			f.Claim("t", "s", 1)
			time.Sleep(time.Hour)
		},
		"a repair": func(f *fixture) {
			m := f.Topic("t")
			f.Records.Damage(record.GroupMembersKey(m.Open[0].ID))
			f.Must(cursorgroup.Dissolve(f.ctx, f.Records, f.IDs, m.Open[0].ID, []queue.SubscriptionID{m.Subscriptions["s"].ID}))
		},
	} {
		for _, kind := range []fault.Fault{fault.CrashBefore, fault.CrashAfter, fault.Late} {
			t.Run(fmt.Sprint(name, "/", kind), func(t *testing.T) {
				simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
					plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: kind})
					f.injectFaults(plan)
					f.send(3)
					f.locked(func() { f.wrap = nil })
					time.Sleep(time.Minute)
					meanwhile(f)
					f.rollDestination(produce.Message{Body: []byte("10")})
					f.send(7)
					time.Sleep(15 * sec)
					plan.Release()
					f.want("faults", len(plan.Fired()), 1)
					f.wantForwarded(11)
				})
			})
		}
	}
}

// stallingStore holds appends until released is closed, and then applies them even if their callers have timed out.
type stallingStore struct {
	meta.Store
	released chan struct{}
}

func (s stallingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, ok := op.(record.Append); ok {
		<-s.released
	}
	return s.Store.Apply(context.WithoutCancel(ctx), op)
}

// The member's own dispatcher appends without the group's sequence, so only the barrier stops the stalled append.
func TestStalledAppendIsRejectedAfterItsMemberHasLeft(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
		released := make(chan struct{})
		f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return stallingStore{s, released} } })
		f.send(3)
		f.locked(func() { f.wrap = nil })
		time.Sleep(sec)
		f.trigger.BatchWindow = sec
		f.putTrigger("t")
		time.Sleep(5 * sec)
		f.wantMembers("with a batch window", 0)
		close(released)
		time.Sleep(5 * sec)
		f.wantForwarded(3)
	})
}

func TestDedupIDsOfAPendingAppendSurviveItsDispatcher(t *testing.T) {
	for name, rule := range map[string]fault.Rule{
		"crash after the append":   {Op: "append", Nth: 1, Fault: fault.CrashAfter},
		"outcome cannot be stored": {Op: "put dedup outcome", Fault: fault.FailBefore},
	} {
		t.Run(name, func(t *testing.T) {
			simulateForward(t, setup{}, destinations["dedup"], func(f *fixture) {
				plan := fault.NewPlan(fault.Options{}, rule)
				f.injectFaults(plan)
				f.produce(numbered(0, 3)...)
				f.locked(func() { f.wrap = nil })
				time.Sleep(15 * sec)
				f.produce(numbered(3, 5)...) // the head forgets the first sequence
				time.Sleep(5 * sec)
				f.Send("to", numbered(0, 5)...)
				f.want("a fault was injected", len(plan.Fired()) > 0, true)
				f.wantForwarded(5)
			})
		})
	}
}

// lockedHeads counts the appends that are part of a transaction.
type lockedHeads struct {
	meta.Store
	count *int
}

func (s lockedHeads) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if _, ok := op.(record.Append); ok {
			*s.count++
		}
	}
	return s.Store.Transact(ctx, ops)
}

func TestFanOutLocksOnlyTheHeadsThatNeedATransaction(t *testing.T) {
	for transactions, want := range map[bool]int{true: 4, false: 2} {
		simulateFanOut(t, setup{transactions: transactions}, 1, false, func(f *fixture, names []string) {
			for name, config := range map[string]topics.Config{"split": {MinSegments: 2}, "dedup": destinations["dedup"], "delay": destinations["delay"]} {
				f.CreateTopic(name, config)
				f.Subscribe(name, "s", byKey)
				f.addForward(name, name, false)
				names = append(names, name)
			}
			locked := 0
			f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return lockedHeads{s, &locked} } })
			messages := numbered(0, 20)
			for i := range messages {
				messages[i].Key = messages[i].Body
			}
			f.produce(messages...)
			f.after(15 * sec)
			f.want(fmt.Sprint("locked heads, without pending appends: ", transactions), locked, want)
			f.wantFannedOut(20, names...)
		})
	}
}
