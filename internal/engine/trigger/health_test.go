package trigger_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// inServerAndLambda runs a test with a long-lived process, and with a new process for each dispatcher.
func inServerAndLambda(t *testing.T, name string, s setup, test func(*rig)) {
	t.Run(name+" in a server", func(t *testing.T) {
		with(t, s, func(r *rig) {
			r.serve()
			test(r)
		})
	})
	t.Run(name+" in Lambda", func(t *testing.T) { with(t, s, test) })
}

// subscriptions has each kind whose claims work differently.
func subscriptions() map[string]topics.SubscriptionConfig {
	return map[string]topics.SubscriptionConfig{
		"plain": {}, "ordered": {Ordering: record.OrderingKey}, "fair": {Fair: true}, "fair and ordered": {Fair: true, Ordering: record.OrderingKey},
		"fair with a limit per key": {Fair: true, MaxInFlightPerKey: 8},
	}
}

// sendBodies produces n messages with one body. A key that ends in * gets each message's number in its place.
func (r *rig) sendBodies(n int, key, body string) {
	messages := make([]produce.Message, n)
	for i := range messages {
		messages[i] = produce.Message{Key: []byte(strings.Replace(key, "*", strconv.Itoa(i), 1)), Body: []byte(body)}
	}
	r.produce(messages...)
}

// byBody is a target that fails a call as the body of one of its messages says: "400", "500", or "hang" for a 500 after 30 s.
func byBody(b trigger.Batch) trigger.Result {
	time.Sleep(10 * ms)
	for _, m := range b.Messages {
		switch string(m.Body) {
		case "400":
			return trigger.Result{Err: errors.New("status 400"), Rejected: true}
		case "hang":
			time.Sleep(30*sec - 10*ms)
			return failing(b)
		case "500":
			return failing(b)
		}
	}
	return trigger.Result{}
}

// wantPrompt sends good messages and checks that all are handled within some time.
func (r *rig) wantPrompt(n int, key string, within time.Duration) {
	r.t.Helper()
	before := r.after(0).handled
	r.sendBodies(n, key, "good")
	r.want(fmt.Sprint("good messages handled within ", within), r.after(within).handled-before, n)
}

func TestRejectionsDoNotSlowTheTrigger(t *testing.T) {
	for ordering, bad := range map[record.Ordering]int{record.OrderingNone: 250, record.OrderingKey: 30} {
		with(t, setup{sub: topics.SubscriptionConfig{Ordering: ordering}, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
			r.answers(byBody)
			r.sendBodies(bad, "bad*", "400")
			r.wantPrompt(100, "good*", 900*ms)
			r.sendBodies(bad, "worse*", "400") // the successes have reset the count
			r.after(2 * sec)
			h := r.health()
			r.want("rest, shown failures", []any{h.Cooldown, h.Failures}, []any{0 * sec, bad})
			r.wantPrompt(10, "late*", 200*ms)
		})
	}
}

func TestHundredsOfRejectionsAreAnOutage(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 2, DeadLetterTopic: "dead"}
	inServerAndLambda(t, "backlog", setup{takes: 10 * ms, sub: sub, trigger: trigger.Config{BatchSize: 1, Concurrency: 2}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(2000, "", "400")
		r.minutes(5)
		between(r, "calls", len(r.after(0).calls), 300, 330)
		r.want("rest, dead letters", []any{r.health().Cooldown, r.left("dead")}, "[30s 0]")
	})
	// Each of these messages has a dispatcher of its own, so the count has to be stored.
	with(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(r *rig) {
		r.answers(byBody)
		for range 320 {
			r.sendBodies(1, "", "400")
			time.Sleep(sec)
		}
		between(r, "calls", len(r.after(0).calls), 300, 310)
	})
}

func TestRejectedProbesDoNotLengthenARest(t *testing.T) {
	with(t, setup{sub: topics.SubscriptionConfig{Fair: true}, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(10, "down*", "500")
		r.after(500 * ms)
		r.sendBodies(30, "bad*", "400")
		r.wantPrompt(1, "good", 2*sec)
	})
}

func TestGoodMessagesDoNotWaitForRetries(t *testing.T) {
	for name, sub := range subscriptions() {
		for _, c := range []struct{ body, badKey, goodKey string }{{"500", "k*", "good"}, {"hang", "k*", "good"}, {"500", "", ""}} {
			inServerAndLambda(t, fmt.Sprint(name, " ", c), setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
				r.answers(byBody)
				r.sendBodies(10, c.badKey, c.body)
				r.minutes(3)
				r.tick()
				r.after(3 * sec)
				r.want("rest", r.health().Cooldown >= 4*sec, true)
				r.wantPrompt(1, c.goodKey, 1500*ms)
				// Now the trigger runs at full speed, and all retries are due.
				r.after(2 * sec)
				r.wantPrompt(20, c.goodKey, 1500*ms)
			})
		}
	}
}

func TestRetriesYieldWithAConcurrencyOfOne(t *testing.T) {
	sub := topics.SubscriptionConfig{Backoff: []time.Duration{sec}}
	with(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1, Concurrency: 1}}, func(r *rig) {
		r.answers(func(b trigger.Batch) trigger.Result {
			if b.Messages[0].Attempt > 1 {
				time.Sleep(2 * sec)
			}
			return byBody(b)
		})
		r.sendBodies(4, "", "400")
		r.after(10 * sec)
		r.wantPrompt(50, "", 3*sec)
	})
}

func TestGoodKeysOfABatchDoNotWaitForARetry(t *testing.T) {
	with(t, setup{sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(1, "bad", "hang")
		r.after(30*sec + 500*ms)
		r.ok(r.Topics.PauseSubscription(r.ctx, "t", "s", true)) // so that one claim gets the retry and the new messages
		r.sendBodies(3, "good", "good")
		r.ok(r.Topics.PauseSubscription(r.ctx, "t", "s", false))
		r.want("handled", r.after(sec).handled, 3)
	})
}

// Commands and functions have no status 400, so this is all that gets them past a run of bad messages.
func TestProbesFindGoodMessagesBehindARunOfFailures(t *testing.T) {
	for name, c := range map[string]struct {
		ordering        record.Ordering
		badKey, goodKey string
	}{
		"no keys": {record.OrderingNone, "", ""}, "one bad key": {record.OrderingNone, "bad", "good"}, "ordered": {record.OrderingKey, "bad*", "good"},
	} {
		inServerAndLambda(t, name, setup{sub: topics.SubscriptionConfig{Ordering: c.ordering}, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
			r.answers(byBody)
			r.sendBodies(40, c.badKey, "500")
			r.wantPrompt(100, c.goodKey, 8*sec)
		})
	}
}

// The failed messages make the cursor grow leaves. Good messages may share a batch with bad ones, so this counts first attempts.
func TestProbesFindGoodMessagesInLeaves(t *testing.T) {
	with(t, setup{trigger: trigger.Config{BatchSize: 10}}, func(r *rig) {
		var attempted atomic.Int64
		r.answers(func(b trigger.Batch) trigger.Result {
			for _, m := range b.Messages {
				if string(m.Body) == "good" && m.Attempt == 1 {
					attempted.Add(1)
				}
			}
			return byBody(b)
		})
		r.sendBodies(1500, "", "500")
		r.sendBodies(100, "", "good")
		r.after(25 * sec)
		r.want("good messages attempted", attempted.Load(), 100)
	})
}

func TestProbesTryOtherKeysFirst(t *testing.T) {
	inServerAndLambda(t, "between two runs", setup{trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(500, "bad", "500")
		r.minutes(2)
		r.sendBodies(1, "good", "good")
		r.sendBodies(500, "bad", "500")
		r.tick()
		r.want("handled by the next probe", r.after(30*sec).handled, 1)
	})
}

func TestFairKeysDoNotWaitForAFailingKey(t *testing.T) {
	for name, sub := range subscriptions() {
		for _, c := range []struct {
			body  string
			batch int
		}{{"500", 1}, {"500", 10}, {"hang", 1}} {
			if !sub.Fair || c.batch > 1 && sub.TracksKeys() {
				continue
			}
			inServerAndLambda(t, fmt.Sprint(name, " ", c), setup{sub: sub, trigger: trigger.Config{BatchSize: c.batch}}, func(r *rig) {
				r.answers(byBody)
				r.sendBodies(60*c.batch, "bad", c.body)
				r.sendBodies(60*c.batch, "worse", c.body)
				r.minutes(2)
				for _, key := range []string{"good", "", "good"} {
					r.wantPrompt(25, key, 2*sec)
					r.after(3 * sec)
				}
			})
		}
	}
}

func TestFairKeyBehindALargeBacklogOfRejections(t *testing.T) {
	sub := topics.SubscriptionConfig{Fair: true, MaxDeliveries: 1, DeadLetterTopic: "dead"}
	with(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(byBody)
		for range 2 {
			r.sendBodies(10_000, "bad", "400")
		}
		r.after(40 * sec)
		r.want("rest", r.health().Cooldown, 30*sec)
		r.wantPrompt(1, "good", sec)
	})
}

func TestFairKeyThatFailedInAnotherKeysBatch(t *testing.T) {
	inServerAndLambda(t, "retried", setup{sub: topics.SubscriptionConfig{Fair: true}}, func(r *rig) {
		r.answers(byBody)
		messages := slices.Repeat([]produce.Message{{Key: []byte("bad"), Body: []byte("500")}}, 1000)
		for i := range 9 {
			messages = append(messages, produce.Message{Key: []byte{byte(i)}})
		}
		r.produce(messages...)
		r.want("handled", r.after(8*sec).handled, 9)
	})
}

func TestFairKeyWithOneBadMessageGoesOn(t *testing.T) {
	with(t, setup{sub: topics.SubscriptionConfig{Fair: true}, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(100, "bad", "hang")
		r.after(65 * sec)
		for range 2 { // while the target rests, and after it has recovered
			r.sendBodies(1, "good", "500")
			r.after(500 * ms)
			r.wantPrompt(15, "good", 2*sec)
		}
	})
}

func TestFairKeyThatFailedOnceDoesNotGetAllCalls(t *testing.T) {
	sub := topics.SubscriptionConfig{Fair: true, Backoff: []time.Duration{time.Hour}}
	with(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(1, "bad", "hang")
		r.after(31 * sec)
		r.sendBodies(50, "bad", "hang")
		r.after(sec)
		r.wantPrompt(5, "good", 2*sec)
	})
}

func TestKeysThatFailedBeforeASuccessAreNoOutage(t *testing.T) {
	sub := topics.SubscriptionConfig{Fair: true, MaxDeliveries: 1, DeadLetterTopic: "dead"}
	with(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(2, "mended", "400")
		r.after(2 * time.Minute)
		r.sendBodies(20, "once*", "400")
		r.after(sec)
		r.wantPrompt(1, "good", sec)
		r.sendBodies(100, "bad", "500")
		r.after(40 * sec)
		r.wantPrompt(1, "mended", sec)
	})
}

// The bounds on dead letters are what 20 minutes of outage made when probes took any message, one at a time. Where that
// varied between runs, they are at most its median.
func TestOutageMakesFewCallsAndDeadLetters(t *testing.T) {
	for _, c := range []struct {
		kind                       string
		deliveries, batch, backlog int
		// every is the time between further messages, each with a new key.
		every              time.Duration
		inLambda, inServer int
	}{
		{"plain", 1, 1, 1000, 0, 37, 57},
		{"plain", 3, 1, 1000, 0, 0, 3},
		{"plain", 3, 1, 12, 0, 11, 12},
		{"plain", 1, 10, 1000, 0, 163, 183},
		{"plain", 1, 1, 0, 10 * sec, 37, 46},
		{"plain", 2, 1, 12, 70 * sec, 14, 27},
		{"ordered", 3, 1, 1000, 0, 8, 14},
		{"fair", 1, 1, 1000, 0, 37, 57},
		{"fair", 1, 10, 1000, 0, 163, 183},
		{"fair", 1, 1, 0, 10 * sec, 37, 46},
		{"fair and ordered", 1, 1, 1000, 0, 37, 57},
	} {
		sub := subscriptions()[c.kind]
		sub.MaxDeliveries, sub.DeadLetterTopic = c.deliveries, "dead"
		inServerAndLambda(t, fmt.Sprint(c), setup{sub: sub, trigger: trigger.Config{BatchSize: c.batch}}, func(r *rig) {
			var calls atomic.Int64
			r.answers(func(b trigger.Batch) trigger.Result {
				time.Sleep(50*ms + time.Duration(calls.Add(1))*ms) // calls that end at the same instant would be handled in any order
				return failing(b)
			})
			if c.backlog > 0 {
				r.send(c.backlog)
			}
			for at := 0 * sec; at < 20*time.Minute; at += 10 * sec {
				if c.every > 0 && at%c.every == 0 {
					r.sendBodies(1, at.String(), "")
				}
				if at > 0 && at%time.Minute == 0 {
					r.tick()
				}
				time.Sleep(10 * sec)
			}
			dead := c.inLambda
			if strings.HasSuffix(r.t.Name(), "server") {
				dead = c.inServer
			}
			between(r, "calls", int(calls.Load()), 20, 70)
			between(r, "dead letters", r.left("dead"), 0, dead)
		})
	}
}

func TestRetriesOfBadMessagesKeepNoDispatcherAwake(t *testing.T) {
	sub := topics.SubscriptionConfig{Backoff: []time.Duration{sec}}
	with(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(8, "", "500")
		r.minutes(2)
		before := r.after(0)
		r.minutes(10)
		s := r.after(0)
		r.want("calls in ten minutes", len(s.calls)-len(before.calls), 10)
		between(r, "awake in them", s.billed-before.billed, 0, 6*sec)
	})
}

func TestDelayedMessageIsProbedWhenItIsDue(t *testing.T) {
	inServerAndLambda(t, "long rest", setup{topic: topics.Config{Delays: record.DelaysAllowed}, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(byBody)
		r.sendBodies(8, "", "500")
		r.minutes(2)
		r.produce(produce.Message{Delay: 12 * sec, HasDelay: true})
		r.want("handled", r.after(14*sec).handled, 1)
	})
}

// overloadOnce responds to the first call with a Retry-After for the whole trigger. Other calls succeed, also those already under way.
func overloadOnce(wait time.Duration) func(trigger.Batch) trigger.Result {
	var responded atomic.Bool
	return func(trigger.Batch) trigger.Result {
		if responded.Swap(true) {
			return trigger.Result{}
		}
		return trigger.Result{Err: errDown, Throttled: true, Overloaded: true, RetryAfter: wait}
	}
}

func TestRetryAfterRestsTheWholeTrigger(t *testing.T) {
	for _, wait := range []time.Duration{20 * sec, 10 * time.Minute} {
		for _, backlog := range []int{1, 100} {
			inServerAndLambda(t, fmt.Sprint(wait, " for ", backlog), setup{takes: 100 * ms, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
				r.answers(overloadOnce(wait))
				r.send(backlog)
				first := r.after(2 * sec)
				end := first.calls[0].at.Add(wait)
				r.want("next call", r.health().RetryAt.Time().Equal(end), true)
				sent := backlog
				for ; time.Until(end) > 3*sec; sent++ {
					if r.send(1); sent%20 == 0 {
						r.tick()
					}
					time.Sleep(3 * sec)
				}
				s := r.after(time.Until(end) - ms)
				r.want("calls during the wait", len(s.calls), len(first.calls))
				between(r, "events", s.events, 0, 30)
				between(r, "awake", s.billed, 0, 35*sec)
				r.tick()
				r.want("handled after the wait", r.after(5*sec).handled, sent)
				r.asleep(time.Minute, sent)
			})
		}
	}
}

// The first dispatcher holds no lease and still waits for another call, and the failed message has left the cursor.
func TestRetryAfterReachesOtherDispatchersAtOnce(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	with(t, setup{takes: 10 * sec, sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(func(b trigger.Batch) trigger.Result {
			if numberOf(b.Messages[0]) == 0 {
				time.Sleep(100 * ms)
				return trigger.Result{Err: errDown, Overloaded: true, RetryAfter: 5 * time.Minute}
			}
			return trigger.Result{}
		})
		r.send(2)
		r.after(2 * sec)
		r.send(1)
		r.want("calls, dead letters", []int{len(r.after(time.Minute).calls), r.left("dead")}, "[2 1]")
	})
}

func TestRetryAfterOutlivesARestartButNotAChange(t *testing.T) {
	with(t, setup{}, func(r *rig) {
		stop := r.serve()
		r.answers(overloadOnce(time.Hour))
		r.send(1)
		r.after(sec)
		stop()
		r.serve()
		r.send(1)
		r.minutes(3)
		r.want("calls", len(r.after(0).calls), 1)
		r.trigger.Function = "larger"
		r.put("t")
		r.want("handled after the change", r.after(sec).handled, 1)
	})
}

func TestProbesKeepTheOrderOfEachKey(t *testing.T) {
	for _, fair := range []bool{false, true} {
		with(t, setup{sub: topics.SubscriptionConfig{Ordering: record.OrderingKey, Fair: fair}, trigger: trigger.Config{BatchSize: 3}}, func(r *rig) {
			const keys, each = 24, 8
			var next [keys]int
			calls := 0
			r.answers(func(b trigger.Batch) (res trigger.Result) {
				r.locked(func() {
					if calls++; calls%30 < 18 && calls < 120 { // outages, and a few successes between them
						res = failing(b)
						return
					}
					for _, m := range b.Messages {
						r.want("place in its key", numberOf(m)/keys, next[numberOf(m)%keys])
						next[numberOf(m)%keys]++
					}
				})
				return res
			})
			var messages []produce.Message
			for n := range keys * each {
				messages = append(messages, produce.Message{Key: []byte{byte(n % keys)}, Body: []byte(strconv.Itoa(n))})
			}
			r.produce(messages...)
			r.minutes(45)
			r.asleep(0, keys*each)
		})
	}
}
