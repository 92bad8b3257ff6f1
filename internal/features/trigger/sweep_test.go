package trigger_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// run is a number of messages with the same body and key. A * in the key gives each message a key of its own. With
// every, each every-th message has the body other instead.
type run struct {
	messages  int
	key, body string
	every     int
	other     string
}

func bad(n int, key string) run  { return run{messages: n, key: key, body: "500"} }
func good(n int, key string) run { return run{messages: n, key: key, body: "good"} }

// sendRuns produces the runs in order, and returns the number of good messages. A request is sorted by key, so it holds
// at most one run.
func (f *fixture) sendRuns(runs ...run) (goodMessages int) {
	for r, run := range runs {
		messages := make([]produce.Message, run.messages)
		for i := range messages {
			body := run.body
			if run.every > 0 && i%run.every == run.every/2 {
				body = run.other
			}
			if body == "good" {
				goodMessages++
			}
			messages[i] = produce.Message{Key: []byte(strings.Replace(run.key, "*", fmt.Sprint(r, "-", i), 1)), Body: []byte(body)}
		}
		for request := range slices.Chunk(messages, 5000) {
			f.produce(request...)
		}
	}
	return goodMessages
}

// wantHandled waits until n messages are handled, and checks how long that took.
func (f *fixture) wantHandled(n int, within time.Duration) {
	f.t.Helper()
	began := time.Now()
	for f.after(0).handled < n && time.Since(began) < within {
		time.Sleep(250 * ms)
	}
	s := f.after(0)
	f.t.Logf("%d handled after %v and %d calls", s.handled, time.Since(began), len(s.calls))
	f.want(fmt.Sprint("handled within ", within), s.handled, n)
}

// slowBackoff keeps a good message that is released as failed from arriving in time.
func slowBackoff(sub topics.SubscriptionConfig) topics.SubscriptionConfig {
	sub.Backoff = []time.Duration{time.Hour}
	return sub
}

func TestSweepFindsGoodMessagesBetweenBadOnes(t *testing.T) {
	simulate(t, setup{sub: slowBackoff(topics.SubscriptionConfig{}), trigger: trigger.Config{BatchSize: 10}}, func(f *fixture) {
		f.setHandler(byBody)
		f.wantHandled(f.sendRuns(bad(300, "*"), good(100, "*"), bad(30, "*")), 10*sec)
	})
}

func TestSweepFindsARunOfGoodMessagesWithinAMinute_Slow(t *testing.T) {
	mostlyGood := run{messages: 105, key: "*", body: "good", every: 21, other: "500"}
	plain, ordered := topics.SubscriptionConfig{}, topics.SubscriptionConfig{Ordering: record.OrderingKey}
	all := subscriptions()
	for _, c := range []struct {
		name            string
		sub             topics.SubscriptionConfig
		segments, batch int
		runs            []run
	}{
		{"at the front", plain, 1, 10, []run{mostlyGood, bad(1500, "")}},
		{"in the middle", plain, 1, 10, []run{bad(700, ""), mostlyGood, bad(800, "")}},
		{"at the end", plain, 1, 10, []run{bad(1500, ""), mostlyGood}},
		{"single messages", plain, 1, 1, []run{bad(700, ""), mostlyGood, bad(800, "")}},
		{"large batches", plain, 1, 100, []run{bad(1400, ""), mostlyGood, bad(100, "")}},
		{"large batches in a large backlog", plain, 1, 100, []run{bad(14_900, ""), mostlyGood, bad(100, "")}},
		{"two runs", plain, 1, 10, []run{bad(4000, ""), good(100, ""), bad(4000, ""), good(100, ""), bad(30, "")}},
		{"four segments", plain, 4, 10, []run{bad(700, "*"), mostlyGood, bad(800, "*")}},
		{"ten times the backlog", plain, 1, 10, []run{bad(11_000, ""), mostlyGood, bad(4000, "")}},
		{"ordered, at the front", ordered, 1, 10, []run{mostlyGood, bad(1500, "*")}},
		{"ordered, in the middle", ordered, 1, 1, []run{bad(300, "*"), good(100, "*"), bad(30, "*")}},
		{"ordered, at the end", ordered, 1, 10, []run{bad(1500, "*"), mostlyGood}},
		{"ordered, one good key", ordered, 1, 1, []run{bad(700, "*"), good(100, "good"), bad(300, "*")}},
		{"ordered, four segments", ordered, 4, 10, []run{bad(700, "*"), mostlyGood, bad(800, "*")}},
		{"fair", all["fair"], 1, 10, []run{bad(700, "*"), mostlyGood, bad(300, "*")}},
		{"fair, without keys", all["fair"], 1, 10, []run{bad(700, ""), good(100, ""), bad(600, "")}},
		{"fair and ordered", all["fair and ordered"], 1, 10, []run{bad(700, "*"), mostlyGood, bad(300, "*")}},
		{"fair with a limit per key", all["fair with a limit per key"], 1, 10, []run{bad(300, "*"), good(100, "*"), bad(30, "*")}},
	} {
		s := setup{topic: topics.Config{MinSegments: c.segments}, sub: slowBackoff(c.sub), trigger: trigger.Config{BatchSize: c.batch}}
		inServerAndLambda(t, c.name, s, func(f *fixture) {
			f.setHandler(staggered())
			f.wantHandled(f.sendRuns(c.runs...), time.Minute)
		})
	}
}

func TestSweepWithTheLatenciesOfAWS_Slow(t *testing.T) {
	s := setup{awsLatency: true, sub: slowBackoff(topics.SubscriptionConfig{}), trigger: trigger.Config{BatchSize: 10}}
	for name, runs := range map[string][]run{
		"one run":   {bad(1000, ""), good(100, ""), bad(500, "")},
		"scattered": {good(1, ""), {messages: 800, body: "500", every: 16, other: "good"}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, s, func(f *fixture) {
				f.setHandler(func(b trigger.Batch) trigger.Result {
					time.Sleep(90 * ms)
					return byBody(b)
				})
				f.wantHandled(f.sendRuns(runs...), time.Minute)
			})
		})
	}
}

// The golden ratio leaves no gap of 100 messages, so the position of the run does not matter.
func TestSweepFindsARunAnywhereInALargeBacklog_Slow(t *testing.T) {
	for before := 200; before < 15_000; before += 1850 {
		t.Run(strconv.Itoa(before), func(t *testing.T) {
			simulate(t, setup{sub: slowBackoff(topics.SubscriptionConfig{}), trigger: trigger.Config{BatchSize: 10}}, func(f *fixture) {
				f.setHandler(staggered())
				f.wantHandled(f.sendRuns(bad(before, ""), good(100, ""), bad(15_000-before, "")), time.Minute)
			})
		})
	}
}

func TestSweepsContinueDuringALongCooldown_Slow(t *testing.T) {
	s := setup{sub: slowBackoff(topics.SubscriptionConfig{}), trigger: trigger.Config{BatchSize: 10}}
	inServerAndLambda(t, "good messages arrive late", s, func(f *fixture) {
		f.setHandler(staggered())
		f.sendRuns(bad(1500, ""))
		f.runMinutes(10)
		n := f.sendRuns(good(100, ""), bad(300, ""))
		f.tick()
		f.wantHandled(n, time.Minute)
	})
	// Some good messages fail as regular probes during the outage, so this subscription has the default backoff.
	inServerAndLambda(t, "the target was down at first", setup{trigger: s.trigger}, func(f *fixture) {
		f.setHandler(failing)
		n := f.sendRuns(bad(1200, ""), good(100, ""), bad(300, ""))
		f.runMinutes(3)
		f.setHandler(staggered())
		f.tick()
		f.wantHandled(n, time.Minute)
	})
}

// No good message is next to another one, so each has to be tried by itself.
func TestScatteredGoodMessagesArriveWithinAMinuteOfASuccess_Slow(t *testing.T) {
	for name, c := range map[string]struct {
		ordering     record.Ordering
		batch, every int
	}{
		"many":    {record.OrderingNone, 10, 16},
		"few":     {record.OrderingNone, 10, 400},
		"single":  {record.OrderingNone, 1, 16},
		"ordered": {record.OrderingKey, 10, 16},
	} {
		s := setup{sub: slowBackoff(topics.SubscriptionConfig{Ordering: c.ordering}), trigger: trigger.Config{BatchSize: c.batch}}
		inServerAndLambda(t, name, s, func(f *fixture) {
			f.setHandler(staggered())
			f.wantPrompt(1, "", sec)
			f.wantHandled(1+f.sendRuns(run{messages: 1600, key: "*", body: "500", every: c.every, other: "good"}), time.Minute)
		})
	}
}

// Each success has a dispatcher of its own, and only the first one is stored.
func TestSuccessOfAnEarlierDispatcherCountsAsRecent(t *testing.T) {
	simulate(t, setup{sub: slowBackoff(topics.SubscriptionConfig{}), trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(byBody)
		for range 2 {
			f.wantPrompt(1, "", 50*sec)
		}
		f.wantHandled(2+f.sendRuns(bad(20, ""), good(1, ""), bad(15, "")), 2*sec)
	})
}

// The target works until the backlog arrives. The first sweep may make 3,000 calls, and each later one 40.
func TestOutageAfterASuccessStaysWithinTheBudget_Slow(t *testing.T) {
	for name, requestsPerCall := range map[string]int{"plain": 15, "ordered": 40} { // each waiting key has records of its own
		sub := subscriptions()[name]
		sub.MaxDeliveries, sub.DeadLetterTopic = 2, "dead"
		inServerAndLambda(t, name, setup{sub: sub, trigger: trigger.Config{BatchSize: 10}}, func(f *fixture) {
			const backlog = 4000
			f.wantPrompt(1, "", sec)
			f.setHandler(staggered())
			f.sendRuns(bad(backlog, "*"))
			f.runMinutes(2)
			first := f.after(0)
			wantBetween(f, "calls in two minutes", len(first.calls), 1000, 3000+2*41+30)
			ops := f.Meter.Snapshot().Total().Ops + f.dispatchers.Snapshot().Total().Ops
			wantBetween(f, "store requests in them", int(ops), 0, requestsPerCall*len(first.calls))
			f.runMinutes(5)
			s := f.after(0)
			calls := len(s.calls) - len(first.calls)
			wantBetween(f, "calls in five more", calls, 4*41, 11*41)
			ops = f.Meter.Snapshot().Total().Ops + f.dispatchers.Snapshot().Total().Ops - ops
			wantBetween(f, "store requests in those", int(ops), 0, requestsPerCall*calls)
			wantBetween(f, "awake in those", s.billed-first.billed, 0, 5*10*sec)
			f.want("dead letters", f.remaining("dead"), 0)
			wantBetween(f, "bytes of the largest cursor record", f.largestCursorRecord(), 1, 8000)
			f.setHandler(nil)
			f.runMinutes(2)
			f.wantIdle(0, 1+backlog)
		})
	}
}

// largestCursorRecord returns the size of the largest leaf, which determines what an update costs on DynamoDB.
func (f *fixture) largestCursorRecord() (bytes int) {
	m, err := f.Catalog.Reload(f.ctx, "t")
	f.Must(err)
	for leaf, err := range meta.Records[*record.Cursor](f.ctx, f.records, record.AllLeaves(m.Subscriptions["s"].ID, m.Open[0].ID)) {
		f.Must(err)
		bytes = max(bytes, leaf.EstimatedSize())
	}
	return bytes
}

func TestThrottledTargetGetsNoSweep(t *testing.T) {
	simulate(t, setup{trigger: trigger.Config{BatchSize: 10, Concurrency: 1}}, func(f *fixture) {
		f.wantPrompt(1, "", sec)
		f.setHandler(func(trigger.Batch) trigger.Result { return trigger.Result{Err: errDown, Throttled: true} })
		f.send(1000)
		f.want("the success, five failures and three regular probes", len(f.after(10*sec).calls), 1+5+3)
	})
}

func TestFailedBatchIsDeliveredInPartsAtOnce(t *testing.T) {
	for _, c := range []struct {
		body         string
		batch, calls int
	}{{"500", 10, 1 + 10}, {"400", 10, 1 + 10}, {"500", 100, 1 + 10 + 10}} {
		sub := slowBackoff(topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		inServerAndLambda(t, fmt.Sprint(c), setup{sub: sub, trigger: trigger.Config{BatchSize: c.batch}}, func(f *fixture) {
			f.setHandler(byBody)
			f.sendRuns(run{messages: c.batch, body: "good", every: c.batch, other: c.body})
			s := f.after(sec)
			f.want("calls, handled, dead letters", []int{len(s.calls), s.handled, f.remaining("dead")}, []int{c.calls, c.batch - 1, 1})
		})
	}
}

func TestOneBatchOfBadMessagesIsNoOutage(t *testing.T) {
	simulate(t, setup{sub: slowBackoff(topics.SubscriptionConfig{})}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendRuns(bad(10, ""))
		f.want("calls, cooldown", []any{len(f.after(2 * sec).calls), f.health().Cooldown}, "[11 0s]")
	})
}

func TestPartsOfALargeBatchStopDuringAnOutage(t *testing.T) {
	simulate(t, setup{trigger: trigger.Config{BatchSize: 1000}}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendRuns(bad(1000, ""))
		// The batch, ten parts that are tolerated, four that start the cooldown, and the first probes of a sweep.
		wantBetween(f, "calls", len(f.after(sec).calls), 15, 20)
	})
}

// Each dispatcher has time for only one call, so a batch that it kept for splitting would never be counted.
func TestSlowBatchIsCountedWhenNoTimeIsLeftToSplitIt(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	simulate(t, setup{sub: sub, timeLimit: 45 * sec}, func(f *fixture) {
		f.setHandler(byBody)
		f.sendBodies(2, "", "hang")
		f.want("calls, dead letters", []int{len(f.after(31 * sec).calls), f.remaining("dead")}, "[1 2]")
	})
}
