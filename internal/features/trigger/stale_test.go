package trigger_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// withdrawals returns the operations after which no call may start with messages that were produced earlier.
func withdrawals() map[string]func(*fixture) {
	latest := topics.Start{Kind: topics.StartLatest}
	return map[string]func(*fixture){
		"purge topic":         func(f *fixture) { f.Must(f.Delay.Purge(f.ctx, "t")) },
		"purge subscription":  func(f *fixture) { f.Must(f.Backlog.Purge(f.ctx, "t", "s")) },
		"truncate":            func(f *fixture) { f.Must(f.Topics.Truncate(f.ctx, "t", latest)) },
		"seek":                func(f *fixture) { f.Must(f.Topics.Seek(f.ctx, "t", "s", latest)) },
		"pause topic":         func(f *fixture) { f.Must(f.Topics.Pause(f.ctx, "t", true)) },
		"pause subscription":  func(f *fixture) { f.Must(f.Topics.PauseSubscription(f.ctx, "t", "s", true)) },
		"delete trigger":      func(f *fixture) { f.Must(f.Triggers.Delete(f.ctx, "t", "s")) },
		"delete subscription": func(f *fixture) { f.Must(f.Topics.DeleteSubscription(f.ctx, "t", "s")) },
		"delete topic":        func(f *fixture) { f.Must(f.Topics.Delete(f.ctx, "t")) },
	}
}

// slowClaims delays the response to each claim, so that some claims are in flight at any time.
type slowClaims struct{ meta.Store }

func (s slowClaims) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	res, err := s.Store.Apply(ctx, op)
	if _, isClaim := op.(record.ClaimUpdate); isClaim {
		time.Sleep(70 * ms)
	}
	return res, err
}

func TestNoCallBeginsAfterAWithdrawal(t *testing.T) {
	for name, withdraw := range withdrawals() {
		for held, s := range map[string]setup{
			"claimed ahead":  {callTime: 200 * ms, trigger: trigger.Config{BatchSize: 1}},
			"being claimed":  {callTime: ms, trigger: trigger.Config{BatchSize: 1}},
			"in a window":    {trigger: trigger.Config{BatchSize: 2000, BatchWindow: 1200 * ms}},
			"behind a batch": {callTime: 700 * ms, trigger: trigger.Config{BatchSize: 1000, Concurrency: 1}},
		} {
			t.Run(name+", "+held, func(t *testing.T) {
				simulate(t, s, func(f *fixture) {
					f.records = slowClaims{f.records}
					f.serve()
					if held == "behind a batch" { // the retry is claimed at once, and delivered in quarters
						f.setHandler(func(b trigger.Batch) trigger.Result {
							if b.Messages[0].Attempt == 1 {
								return failing(b)
							}
							return trigger.Result{}
						})
						f.send(1000)
						f.after(500 * ms)
					} else {
						f.send(1000)
					}
					before := f.after(1033 * ms)
					withdraw(f)
					f.want("calls", len(f.after(10*sec).calls), len(before.calls))
				})
			})
		}
	}
}

func TestTruncationKeepsTheRestOfAHeldBatch(t *testing.T) {
	simulate(t, setup{trigger: trigger.Config{BatchWindow: 10 * sec}}, func(f *fixture) {
		f.serve()
		f.send(3)
		cut := f.after(sec)
		m, err := f.Catalog.Open(f.ctx, "t")
		f.Must(err)
		start := topics.Start{Kind: topics.StartMessage}
		start.Message.Segment, start.Message.Offset = m.Open[0].ID, 2
		f.Must(f.Topics.Truncate(f.ctx, "t", start))
		f.want("calls before", len(cut.calls), 0)
		f.wantIdle(time.Minute, 1)
	})
}

func TestHeldMessagesAreNotDeliveredOnceExpired(t *testing.T) {
	for name, c := range map[string]struct {
		topic topics.Config
		ttl   time.Duration
	}{
		"time to live": {ttl: time.Hour},
		"retention":    {topic: topics.Config{Retention: record.Retention{Age: time.Hour}}},
	} {
		inServerAndLambda(t, name, setup{topic: c.topic, trigger: trigger.Config{BatchSize: 1, Concurrency: 1}}, func(f *fixture) {
			f.Must(f.Topics.PauseSubscription(f.ctx, "t", "s", true))
			end := time.Now().Add(time.Hour)
			for range 20 {
				f.produce(produce.Message{TTL: c.ttl})
			}
			var late atomic.Int64
			f.setHandler(func(trigger.Batch) trigger.Result {
				if !time.Now().Before(end) {
					late.Add(1)
				}
				time.Sleep(900 * ms) // quick enough for the next message to be prefetched
				return trigger.Result{}
			})
			time.Sleep(time.Until(end) - 6*sec)
			f.Must(f.Topics.PauseSubscription(f.ctx, "t", "s", false))
			s := f.after(time.Minute)
			wantBetween(f, "handled in time", s.handled, 4, 7)
			f.want("late calls, left, awake", []int{int(late.Load()), f.remaining("t"), s.awake}, "[0 0 0]")
		})
	}
}

func TestWindowClosesBeforeItsMessagesExpire(t *testing.T) {
	simulate(t, setup{trigger: trigger.Config{BatchWindow: 50 * sec}}, func(f *fixture) {
		f.produce(produce.Message{}, produce.Message{TTL: 10 * sec})
		f.want("handled", f.after(10*sec-ms).handled, 2)
	})
}

func TestUnsentMessagesUseNoDelivery(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(f *fixture) {
		f.setHandler(func(b trigger.Batch) trigger.Result {
			if len(b.Messages) == 3 {
				return trigger.Result{Failed: []int{0, 2}, Unsent: 1}
			}
			return trigger.Result{}
		})
		f.send(3)
		f.wantIdle(5*sec, 2)
		f.want("dead letters", f.remaining("dead"), 1)
	})
}

// A webhook's ID is derived from the TopicID.
func TestBatchIdentifiesItsTopicThroughRenameAndFork(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		ids := make(map[string][]string)
		f.setHandler(func(b trigger.Batch) trigger.Result {
			f.locked(func() { ids[string(b.TopicID)] = append(ids[string(b.TopicID)], b.Messages[0].ID.String()) })
			if b.Messages[0].Attempt == 1 {
				return failing(b)
			}
			return trigger.Result{}
		})
		f.send(1)
		f.after(500 * ms)
		f.Must(f.Topics.Rename(f.ctx, "t", "new", false))
		f.Must(f.Topics.Fork(f.ctx, "new", "fork", topics.Start{Kind: topics.StartLatest}))
		f.Must(f.Topics.CreateSubscription(f.ctx, "fork", "s", topics.SubscriptionConfig{}, topics.Start{}))
		f.putTrigger("fork")
		f.want("handled, topics", []int{f.after(time.Minute).handled, len(ids)}, "[2 2]")
		for _, attempts := range ids {
			f.want("attempts", len(attempts), 2)
		}
	})
}
