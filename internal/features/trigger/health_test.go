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

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// inServerAndLambda runs a test with a long-lived process, and with a new process for each dispatcher.
func inServerAndLambda(t *testing.T, name string, s setup, test func(*fixture)) {
	t.Run(name+" in a server", func(t *testing.T) {
		simulate(t, s, func(f *fixture) {
			f.serve()
			test(f)
		})
	})
	t.Run(name+" in Lambda", func(t *testing.T) { simulate(t, s, test) })
}

// subscriptions returns one config for each kind of subscription that claims differently.
func subscriptions() map[string]topics.SubscriptionConfig {
	return map[string]topics.SubscriptionConfig{
		"plain": {}, "ordered": {Ordering: record.OrderingKey}, "fair": {Fair: true}, "fair and ordered": {Fair: true, Ordering: record.OrderingKey},
		"fair with a limit per key": {Fair: true, MaxInFlightPerKey: 8},
	}
}

// sendBodies produces n messages with one body. A * in the key is replaced by each message's number.
func (f *fixture) sendBodies(n int, key, body string) {
	messages := make([]produce.Message, n)
	for i := range messages {
		messages[i] = produce.Message{Key: []byte(strings.Replace(key, "*", strconv.Itoa(i), 1)), Body: []byte(body)}
	}
	f.produce(messages...)
}

// byBody is a target that fails a call as the body of one of its messages says: "400", "500", or "hang" for a 500 after
// 30 s.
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

// wantPrompt sends good messages and checks that all are handled within the given time.
func (f *fixture) wantPrompt(n int, key string, within time.Duration) {
	f.t.Helper()
	before := f.after(0).handled
	f.sendBodies(n, key, "good")
	f.want(fmt.Sprint("good messages handled within ", within), f.after(within).handled-before, n)
}

func TestRejectionsDoNotSlowTheTrigger(t *testing.T) {
	for ordering, bad := range map[record.Ordering]int{record.OrderingNone: 250, record.OrderingKey: 30} {
		simulate(t, setup{sub: topics.SubscriptionConfig{Ordering: ordering}, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
			f.setHandler(byBody)
			f.sendBodies(bad, "bad*", "400")
			f.wantPrompt(100, "good*", 900*ms)
			f.sendBodies(bad, "worse*", "400") // the successes have reset the count
			f.after(2 * sec)
			h := f.health()
			f.want("cooldown, shown failures", []any{h.Cooldown, h.Failures}, []any{0 * sec, bad})
			f.wantPrompt(10, "late*", 200*ms)
		})
	}
}

func TestHundredsOfRejectionsAreAnOutage(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 2, DeadLetterTopic: "dead"}
	inServerAndLambda(t, "backlog", setup{callTime: 10 * ms, sub: sub, trigger: trigger.Config{BatchSize: 1, Concurrency: 2}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(600, "", "400")
		f.runMinutes(5)
		// After 300 rejections, five failures start the cooldown, with at most one more call in flight. Five probes
		// follow while it doubles, and then at most two a minute. At most ten sweeps each probe one message in 40.
		wantBetween(f, "calls", len(f.after(0).calls), 300, 330+10*600/40)
		f.want("cooldown, dead letters", []any{f.health().Cooldown, f.remaining("dead")}, "[30s 0]")
	})
	// Each of these messages has a dispatcher of its own, so the count has to be stored.
	simulate(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(f *fixture) {
		f.setHandler(byBody)
		for range 320 {
			f.sendBodies(1, "", "400")
			time.Sleep(sec)
		}
		// 300 rejections and five failures leave 16 s, in which the cooldown allows four probes.
		wantBetween(f, "calls", len(f.after(0).calls), 300, 310)
	})
}

func TestRejectedProbesDoNotLengthenACooldown(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{Fair: true}, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(10, "down*", "500")
		f.after(500 * ms)
		f.sendBodies(30, "bad*", "400")
		f.wantPrompt(1, "good", 2*sec)
	})
}

func TestGoodMessagesOfAPlainSubscriptionDoNotWaitForRetries(t *testing.T) {
	checkGoodMessagesDoNotWaitForRetries(t, map[string]topics.SubscriptionConfig{"plain": {}})
}

func TestGoodMessagesDoNotWaitForRetries_Slow(t *testing.T) {
	checkGoodMessagesDoNotWaitForRetries(t, subscriptions())
}

func checkGoodMessagesDoNotWaitForRetries(t *testing.T, subs map[string]topics.SubscriptionConfig) {
	for name, sub := range subs {
		for _, c := range []struct{ body, badKey, goodKey string }{{"500", "k*", "good"}, {"hang", "k*", "good"}, {"500", "", ""}} {
			inServerAndLambda(t, fmt.Sprint(name, " ", c), setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
				f.setHandler(byBody)
				f.sendBodies(10, c.badKey, c.body)
				f.runMinutes(3)
				f.tick()
				f.after(3 * sec)
				f.want("cooldown", f.health().Cooldown >= 4*sec, true)
				f.wantPrompt(1, c.goodKey, 1500*ms)
				// Now the trigger runs at full speed, and all retries are due.
				f.after(2 * sec)
				f.wantPrompt(20, c.goodKey, 1500*ms)
			})
		}
	}
}

func TestRetriesYieldWithAConcurrencyOfOne(t *testing.T) {
	sub := topics.SubscriptionConfig{Backoff: []time.Duration{sec}}
	simulate(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1, Concurrency: 1}}, func(f *fixture) {
		f.setHandler(func(b trigger.Batch) trigger.Result {
			if b.Messages[0].Attempt > 1 {
				time.Sleep(2 * sec)
			}
			return byBody(b)
		})
		f.sendBodies(4, "", "400")
		f.after(10 * sec)
		f.wantPrompt(50, "", 3*sec)
	})
}

func TestGoodKeysOfABatchDoNotWaitForARetry(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(1, "bad", "hang")
		f.after(30*sec + 500*ms)
		f.Must(f.Topics.PauseSubscription(f.ctx, "t", "s", true)) // so that one claim gets the retry and the new messages
		f.sendBodies(3, "good", "good")
		f.Must(f.Topics.PauseSubscription(f.ctx, "t", "s", false))
		f.want("handled", f.after(sec).handled, 3)
	})
}

// Commands and functions have no status 400, so only probes get them past a run of bad messages. The number of
// cooldowns depends on goroutine order. Each lasts a second and follows at least five failed calls, so the 40 bad
// messages cause at most eight. If probes took the oldest messages, the cooldown would keep doubling.
func TestProbesFindGoodMessagesBehindARunOfFailures(t *testing.T) {
	for name, c := range map[string]struct {
		ordering        record.Ordering
		badKey, goodKey string
	}{
		"no keys": {record.OrderingNone, "", ""}, "one bad key": {record.OrderingNone, "bad", "good"}, "ordered": {record.OrderingKey, "bad*", "good"},
	} {
		inServerAndLambda(t, name, setup{sub: topics.SubscriptionConfig{Ordering: c.ordering}, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
			f.setHandler(byBody)
			f.sendBodies(40, c.badKey, "500")
			f.wantPrompt(100, c.goodKey, 12*sec)
		})
	}
}

// The failed messages make the cursor grow leaves.
func TestProbesFindGoodMessagesInLeaves(t *testing.T) {
	simulate(t, setup{trigger: trigger.Config{BatchSize: 10}}, func(f *fixture) {
		f.setHandler(byBody)
		f.wantHandled(f.sendRuns(bad(1500, ""), good(100, "")), time.Minute)
	})
}

// The backlog is too small for a sweep, so only a regular probe can find the good message.
func TestProbesPreferRecentMessages(t *testing.T) {
	for _, name := range []string{"plain", "ordered"} {
		simulate(t, setup{sub: slowBackoff(subscriptions()[name]), trigger: trigger.Config{BatchSize: 1, Concurrency: 1}}, func(f *fixture) {
			f.setHandler(byBody)
			f.sendRuns(bad(30, "*"))
			f.after(8 * sec)
			f.wantHandled(f.sendRuns(good(1, "good")), 8*sec) // by the probe at 15 s
		})
	}
}

func TestProbesPreferOtherKeys(t *testing.T) {
	inServerAndLambda(t, "between two runs", setup{trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(500, "bad", "500")
		f.runMinutes(2)
		f.sendBodies(1, "good", "good")
		f.sendBodies(500, "bad", "500")
		f.tick()
		f.wantHandled(1, 30*sec) // by the next probe
	})
}

func TestFairOrderedKeysDoNotWaitForAFailingKey(t *testing.T) {
	checkFairKeysDoNotWaitForAFailingKey(t, map[string]topics.SubscriptionConfig{"fair and ordered": {Fair: true, Ordering: record.OrderingKey}})
}

func TestFairKeysDoNotWaitForAFailingKey_Slow(t *testing.T) {
	checkFairKeysDoNotWaitForAFailingKey(t, subscriptions())
}

func checkFairKeysDoNotWaitForAFailingKey(t *testing.T, subs map[string]topics.SubscriptionConfig) {
	for name, sub := range subs {
		for _, c := range []struct {
			body  string
			batch int
		}{{"500", 1}, {"500", 10}, {"hang", 1}} {
			if !sub.Fair || c.batch > 1 && sub.TracksKeys() {
				continue
			}
			inServerAndLambda(t, fmt.Sprint(name, " ", c), setup{sub: sub, trigger: trigger.Config{BatchSize: c.batch}}, func(f *fixture) {
				f.setHandler(byBody)
				f.sendBodies(60*c.batch, "bad", c.body)
				f.sendBodies(60*c.batch, "worse", c.body)
				f.runMinutes(2)
				for _, key := range []string{"good", "", "good"} {
					f.wantPrompt(25, key, 2*sec)
					f.after(3 * sec)
				}
			})
		}
	}
}

func TestFairKeyBehindALargeBacklogOfRejections_Slow(t *testing.T) {
	sub := topics.SubscriptionConfig{Fair: true, MaxDeliveries: 1, DeadLetterTopic: "dead"}
	simulate(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		for range 2 {
			f.sendBodies(10_000, "bad", "400")
		}
		f.after(40 * sec)
		f.want("cooldown", f.health().Cooldown, 30*sec)
		f.wantPrompt(1, "good", sec)
	})
}

func TestFairKeyThatFailedInAnotherKeysBatch(t *testing.T) {
	inServerAndLambda(t, "retried", setup{sub: topics.SubscriptionConfig{Fair: true}}, func(f *fixture) {
		f.setHandler(byBody)
		messages := slices.Repeat([]produce.Message{{Key: []byte("bad"), Body: []byte("500")}}, 1000)
		for i := range 9 {
			messages = append(messages, produce.Message{Key: []byte{byte(i)}})
		}
		f.produce(messages...)
		f.wantHandled(9, 8*sec)
	})
}

func TestFairKeyContinuesAfterOneBadMessage(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{Fair: true}, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(100, "bad", "hang")
		f.after(65 * sec)
		for range 2 { // while the target is in cooldown, and after it has recovered
			f.sendBodies(1, "good", "500")
			f.after(500 * ms)
			f.wantPrompt(15, "good", 2*sec)
		}
	})
}

func TestFairKeyThatFailedOnceDoesNotGetAllCalls(t *testing.T) {
	sub := topics.SubscriptionConfig{Fair: true, Backoff: []time.Duration{time.Hour}}
	simulate(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(1, "bad", "hang")
		f.after(31 * sec)
		f.sendBodies(50, "bad", "hang")
		f.after(sec)
		f.wantPrompt(5, "good", 2*sec)
	})
}

func TestKeysThatFailedBeforeASuccessDoNotCountAsAnOutage(t *testing.T) {
	sub := topics.SubscriptionConfig{Fair: true, MaxDeliveries: 1, DeadLetterTopic: "dead"}
	simulate(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(2, "fixed", "400")
		f.after(2 * time.Minute)
		f.sendBodies(20, "once*", "400")
		f.after(sec)
		f.wantPrompt(1, "good", sec)
		f.sendBodies(100, "bad", "500")
		f.after(40 * sec)
		f.wantPrompt(1, "fixed", sec)
	})
}

// No two calls end at the same instant, so the dispatcher sees their failures in one order. Ten calls start at once, and
// the four tolerated failures are replaced. Five probes follow while the cooldown doubles, the last after 31 s. From
// 61 s on, a server probes every 30 s, and Lambda at each tick. The start of the cooldown and each probe from 31 s on are
// followed by a sweep, which probes one in 40 waiting messages and makes no dead letters.
func TestCallsDuringAnOutage(t *testing.T) {
	const untilLongestCooldown = 10 + 4 + 5
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	inServerAndLambda(t, "five minutes", setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		var calls atomic.Int64
		f.setHandler(func(b trigger.Batch) trigger.Result {
			time.Sleep(50*ms + time.Duration(calls.Add(1))*ms)
			return failing(b)
		})
		f.send(100)
		f.after(time.Minute)
		f.want("calls in the first minute", calls.Load(), untilLongestCooldown+2*2)
		f.runMinutes(4)
		later := 3 // the first tick comes during the cooldown
		if strings.HasSuffix(f.t.Name(), "server") {
			later = 8
		}
		counted, swept := untilLongestCooldown+later, 3*2+later-1 // after three sweeps, fewer than 80 messages are left
		f.want("calls, dead letters", []int{int(calls.Load()), f.remaining("dead")}, []int{counted + swept, counted})
	})
}

// The bounds on dead letters are the counts after a 20-minute outage with probes that take any message, one at a time.
func TestOutageMakesFewCallsAndDeadLetters_Slow(t *testing.T) {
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
		{"plain", 1, 10, 1000, 0, 37, 57},
		{"plain", 1, 1, 0, 10 * sec, 37, 46},
		{"plain", 2, 1, 12, 70 * sec, 14, 27},
		// In a server, chance decides which of the seven keys are probed. A dead letter takes three counted calls, and the
		// first case allows 57 of those.
		{"ordered", 3, 1, 1000, 0, 8, 57 / 3},
		{"fair", 1, 1, 1000, 0, 37, 57},
		{"fair", 1, 10, 1000, 0, 37, 57},
		{"fair", 1, 1, 0, 10 * sec, 37, 46},
		{"fair and ordered", 1, 1, 1000, 0, 37, 57},
	} {
		sub := subscriptions()[c.kind]
		sub.MaxDeliveries, sub.DeadLetterTopic = c.deliveries, "dead"
		inServerAndLambda(t, fmt.Sprint(c), setup{sub: sub, trigger: trigger.Config{BatchSize: c.batch}}, func(f *fixture) {
			var calls atomic.Int64
			f.setHandler(func(b trigger.Batch) trigger.Result {
				time.Sleep(50*ms + time.Duration(calls.Add(1))*ms) // calls that end at the same instant would be handled in any order
				return failing(b)
			})
			if c.backlog > 0 {
				f.send(c.backlog)
			}
			for at := 0 * sec; at < 20*time.Minute; at += 10 * sec {
				if c.every > 0 && at%c.every == 0 {
					f.sendBodies(1, at.String(), "")
				}
				if at > 0 && at%time.Minute == 0 {
					f.tick()
				}
				time.Sleep(10 * sec)
			}
			dead := c.inLambda
			if strings.HasSuffix(f.t.Name(), "server") {
				dead = c.inServer
			}
			wantBetween(f, "calls", int(calls.Load()), 20, 70+40*(c.backlog/40)) // at most 40 sweeps probe one message in 40
			wantBetween(f, "dead letters", f.remaining("dead"), 0, dead)
		})
	}
}

func TestRetriesOfBadMessagesKeepNoDispatcherAwake(t *testing.T) {
	sub := topics.SubscriptionConfig{Backoff: []time.Duration{sec}}
	simulate(t, setup{sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(8, "", "500")
		f.runMinutes(2)
		before := f.after(0)
		f.runMinutes(10)
		s := f.after(0)
		f.want("calls in ten minutes", len(s.calls)-len(before.calls), 10)
		wantBetween(f, "awake in them", s.billed-before.billed, 0, 6*sec)
	})
}

func TestDelayedMessageIsProbedWhenItIsDue(t *testing.T) {
	inServerAndLambda(t, "long cooldown", setup{topic: topics.Config{Delays: record.DelaysAllowed}, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(8, "", "500")
		f.runMinutes(2)
		f.produce(produce.Message{Delay: 12 * sec, HasDelay: true})
		f.want("handled", f.after(14*sec).handled, 1)
	})
}

// overloadOnce responds to the first call with a Retry-After for the whole trigger. All other calls succeed, including
// those already in flight.
func overloadOnce(wait time.Duration) func(trigger.Batch) trigger.Result {
	var responded atomic.Bool
	return func(trigger.Batch) trigger.Result {
		if responded.Swap(true) {
			return trigger.Result{}
		}
		return trigger.Result{Err: errDown, Throttled: true, Overloaded: true, RetryAfter: wait}
	}
}

func TestRetryAfterDefersTheWholeTrigger(t *testing.T) {
	for _, wait := range []time.Duration{20 * sec, 10 * time.Minute} {
		for _, backlog := range []int{1, 100} {
			inServerAndLambda(t, fmt.Sprint(wait, " for ", backlog), setup{callTime: 100 * ms, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
				f.setHandler(overloadOnce(wait))
				f.send(backlog)
				first := f.after(2 * sec)
				end := first.calls[0].at.Add(wait)
				f.want("next call", f.health().RetryAt.Time().Equal(end), true)
				sent := backlog
				for ; time.Until(end) > 3*sec; sent++ {
					f.send(1)
					if sent%20 == 0 {
						f.tick()
					}
					time.Sleep(3 * sec)
				}
				s := f.after(time.Until(end) - ms)
				f.want("calls during the wait", len(s.calls), len(first.calls))
				wantBetween(f, "events", s.events, 0, 30)
				wantBetween(f, "awake", s.billed, 0, 35*sec)
				f.tick()
				f.want("handled after the wait", f.after(5*sec).handled, sent)
				f.wantIdle(time.Minute, sent)
			})
		}
	}
}

// The first dispatcher holds no lease and still waits for another call, and the failed message has left the cursor.
func TestRetryAfterReachesOtherDispatchersAtOnce(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	simulate(t, setup{callTime: 10 * sec, sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(func(b trigger.Batch) trigger.Result {
			if numberOf(b.Messages[0]) == 0 {
				time.Sleep(100 * ms)
				return trigger.Result{Err: errDown, Overloaded: true, RetryAfter: 5 * time.Minute}
			}
			return trigger.Result{}
		})
		f.send(2)
		f.after(2 * sec)
		f.send(1)
		f.want("calls, dead letters", []int{len(f.after(time.Minute).calls), f.remaining("dead")}, "[2 1]")
	})
}

func TestRetryAfterOutlivesARestartButNotAChange(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		stop := f.serve()
		f.setHandler(overloadOnce(time.Hour))
		f.send(1)
		f.after(sec)
		stop()
		f.serve()
		f.send(1)
		f.runMinutes(3)
		f.want("calls", len(f.after(0).calls), 1)
		f.trigger.Function = "larger"
		f.putTrigger("t")
		f.want("handled after the change", f.after(sec).handled, 1)
	})
}

func TestProbesKeepTheOrderOfEachKey(t *testing.T) {
	for _, fair := range []bool{false, true} {
		simulate(t, setup{sub: topics.SubscriptionConfig{Ordering: record.OrderingKey, Fair: fair}, trigger: trigger.Config{BatchSize: 3}}, func(f *fixture) {
			const keys, each = 24, 8
			var next [keys]int
			calls := 0
			f.setHandler(func(b trigger.Batch) (res trigger.Result) {
				f.locked(func() {
					calls++
					if calls%30 < 18 && calls < 120 { // outages, and a few successes between them
						res = failing(b)
						return
					}
					for _, m := range b.Messages {
						f.want("position in its key", numberOf(m)/keys, next[numberOf(m)%keys])
						next[numberOf(m)%keys]++
					}
				})
				return res
			})
			var messages []produce.Message
			for n := range keys * each {
				messages = append(messages, produce.Message{Key: []byte{byte(n % keys)}, Body: []byte(strconv.Itoa(n))})
			}
			f.produce(messages...)
			f.runMinutes(45)
			f.wantIdle(0, keys*each)
		})
	}
}
