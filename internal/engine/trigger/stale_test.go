package trigger_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// withdrawals are the operations after which no call may begin with the messages produced before.
func withdrawals() map[string]func(*rig) {
	latest := topics.Start{Kind: topics.StartLatest}
	return map[string]func(*rig){
		"purge topic":         func(r *rig) { r.ok(r.Delay.Purge(r.ctx, "t")) },
		"purge subscription":  func(r *rig) { r.ok(r.Consume.Purge(r.ctx, "t", "s")) },
		"truncate":            func(r *rig) { r.ok(r.Topics.Truncate(r.ctx, "t", latest)) },
		"seek":                func(r *rig) { r.ok(r.Topics.Seek(r.ctx, "t", "s", latest)) },
		"pause topic":         func(r *rig) { r.ok(r.Topics.Pause(r.ctx, "t", true)) },
		"pause subscription":  func(r *rig) { r.ok(r.Topics.PauseSubscription(r.ctx, "t", "s", true)) },
		"delete trigger":      func(r *rig) { r.ok(r.Triggers.Delete(r.ctx, "t", "s")) },
		"delete subscription": func(r *rig) { r.ok(r.Topics.DeleteSubscription(r.ctx, "t", "s")) },
		"delete topic":        func(r *rig) { r.ok(r.Topics.Delete(r.ctx, "t")) },
	}
}

// slowClaims delays the response to each claim, so that some are under way at any time.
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
			"claimed ahead":  {takes: 200 * ms, trigger: trigger.Config{BatchSize: 1}},
			"being claimed":  {takes: ms, trigger: trigger.Config{BatchSize: 1}},
			"in a window":    {trigger: trigger.Config{BatchSize: 2000, BatchWindow: 1200 * ms}},
			"behind a batch": {takes: 700 * ms, trigger: trigger.Config{BatchSize: 1000, Concurrency: 1}},
		} {
			t.Run(name+", "+held, func(t *testing.T) {
				with(t, s, func(r *rig) {
					r.records = slowClaims{r.records}
					r.serve()
					if held == "behind a batch" { // the retry is claimed at once, and delivered in quarters
						r.answers(func(b trigger.Batch) trigger.Result {
							if b.Messages[0].Attempt == 1 {
								return failing(b)
							}
							return trigger.Result{}
						})
						r.send(1000)
						r.after(500 * ms)
					} else {
						r.send(1000)
					}
					before := r.after(1033 * ms)
					withdraw(r)
					r.want("calls", len(r.after(10*sec).calls), len(before.calls))
				})
			})
		}
	}
}

func TestTruncationKeepsTheRestOfAHeldBatch(t *testing.T) {
	with(t, setup{trigger: trigger.Config{BatchWindow: 10 * sec}}, func(r *rig) {
		r.serve()
		r.send(3)
		cut := r.after(sec)
		m, err := r.Topics.Open(r.ctx, "t")
		r.ok(err)
		start := topics.Start{Kind: topics.StartMessage}
		start.Message.Segment, start.Message.Offset = m.Open[0].ID, 2
		r.ok(r.Topics.Truncate(r.ctx, "t", start))
		r.want("calls before", len(cut.calls), 0)
		r.asleep(time.Minute, 1)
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
		inServerAndLambda(t, name, setup{topic: c.topic, trigger: trigger.Config{BatchSize: 1, Concurrency: 1}}, func(r *rig) {
			r.ok(r.Topics.PauseSubscription(r.ctx, "t", "s", true))
			end := time.Now().Add(time.Hour)
			for range 20 {
				r.produce(produce.Message{TTL: c.ttl})
			}
			var late atomic.Int64
			r.answers(func(trigger.Batch) trigger.Result {
				if !time.Now().Before(end) {
					late.Add(1)
				}
				time.Sleep(900 * ms) // quick enough for the next message to be claimed ahead
				return trigger.Result{}
			})
			time.Sleep(time.Until(end) - 6*sec)
			r.ok(r.Topics.PauseSubscription(r.ctx, "t", "s", false))
			s := r.after(time.Minute)
			between(r, "handled in time", s.handled, 4, 7)
			r.want("late calls, left, awake", []int{int(late.Load()), r.left("t"), s.awake}, "[0 0 0]")
		})
	}
}

func TestWindowClosesBeforeItsMessagesExpire(t *testing.T) {
	with(t, setup{trigger: trigger.Config{BatchWindow: 50 * sec}}, func(r *rig) {
		r.produce(produce.Message{}, produce.Message{TTL: 10 * sec})
		r.want("handled", r.after(10*sec-ms).handled, 2)
	})
}

func TestUnsentMessagesUseNoDelivery(t *testing.T) {
	with(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(r *rig) {
		r.answers(func(b trigger.Batch) trigger.Result {
			if len(b.Messages) == 3 {
				return trigger.Result{Failed: []int{0, 2}, Unsent: 1}
			}
			return trigger.Result{}
		})
		r.send(3)
		r.asleep(5*sec, 2)
		r.want("dead letters", r.left("dead"), 1)
	})
}

// A webhook's ID is derived from the TopicID.
func TestBatchIdentifiesItsTopicThroughRenameAndFork(t *testing.T) {
	with(t, setup{}, func(r *rig) {
		ids := make(map[string][]string)
		r.answers(func(b trigger.Batch) trigger.Result {
			r.locked(func() { ids[string(b.TopicID)] = append(ids[string(b.TopicID)], b.Messages[0].ID.String()) })
			if b.Messages[0].Attempt == 1 {
				return failing(b)
			}
			return trigger.Result{}
		})
		r.send(1)
		r.after(500 * ms)
		r.ok(r.Topics.Rename(r.ctx, "t", "new", false))
		r.ok(r.Topics.Fork(r.ctx, "new", "fork", topics.Start{Kind: topics.StartLatest}))
		r.ok(r.Topics.CreateSubscription(r.ctx, "fork", "s", topics.SubscriptionConfig{}, topics.Start{}))
		r.put("fork")
		r.want("handled, topics", []int{r.after(time.Minute).handled, len(ids)}, "[2 2]")
		for _, attempts := range ids {
			r.want("attempts", len(attempts), 2)
		}
	})
}
