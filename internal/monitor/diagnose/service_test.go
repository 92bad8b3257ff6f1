package diagnose_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system with the topics "orders" and "dead". Its methods act on the subscription "worker" of topic.
type fixture struct {
	*testsys.System
	topic string
}

type setup struct {
	deps  system.Deps
	topic topics.Config
	sub   topics.SubscriptionConfig
}

func (s setup) run(t *testing.T, test func(f *fixture)) {
	testsys.Simulate(t, s.deps, func(sys *testsys.System) {
		sys.CreateTopic("dead", topics.Config{})
		sys.CreateTopic("orders", s.topic)
		sys.Subscribe("orders", "worker", s.sub)
		test(&fixture{sys, "orders"})
	})
}

// send produces a message for each key, one commit at a time.
func (f *fixture) send(keys ...string) {
	for _, key := range keys {
		f.Send(f.topic, produce.Message{Key: []byte(key), Body: make([]byte, 100), Headers: map[string]string{"key": key}})
	}
}

func (f *fixture) claim(n int) []queue.Receipt {
	return testsys.Receipts(f.Claim(f.topic, "worker", n))
}

// fail claims one message and releases it with a reason.
func (f *fixture) fail(reason string) {
	f.T.Helper()
	f.Must(f.Consume.Release(f.T.Context(), f.topic, "worker", f.claim(1), consume.ReleaseOptions{Reason: reason}))
}

func (f *fixture) report(p *testsys.Process) diagnose.Report {
	f.T.Helper()
	m := p.Topic(f.topic)
	report, err := p.Diagnose.Subscription(f.T.Context(), m, m.Subscriptions["worker"], f.topic)
	f.Must(err)
	return report
}

// want checks the problems, given as "severity code messages". It asks a new process, which has only the stores.
func (f *fixture) want(problems ...string) diagnose.Report {
	f.T.Helper()
	report := f.report(f.NewProcess())
	var got []string
	for _, p := range report.Problems {
		got = append(got, fmt.Sprint(p.Severity, " ", p.Code, " ", p.Messages))
	}
	if !slices.Equal(got, problems) {
		f.T.Fatalf("got the problems %q, want %q: %+v", got, problems, report.Problems)
	}
	return report
}

// wantMessage checks a message, given as "offset key state attempts reason".
func (f *fixture) wantMessage(m *backlog.PendingMessage, want string) {
	f.T.Helper()
	if m == nil {
		f.T.Errorf("got no message, want %q", want)
		return
	}
	if got := strings.TrimSpace(fmt.Sprintf("%d %s %s %d %s", m.ID.Offset, m.Key, m.State, m.Attempts, m.Reason)); got != want {
		f.T.Errorf("got the message %q, want %q", got, want)
	}
}

func ordered(backoff ...time.Duration) topics.SubscriptionConfig {
	return topics.SubscriptionConfig{Ordering: record.OrderingKey, Backoff: backoff}
}

func TestHealthySubscriptionCostsOnlyItsStatus(t *testing.T) {
	sub := ordered()
	sub.MaxDeliveries, sub.DeadLetterTopic = 5, "dead"
	setup{topic: topics.Config{MinSegments: 2}, sub: sub}.run(t, func(f *fixture) {
		f.send("a", "a", "b", "c", "d")
		f.fail("once is normal")
		f.claim(5) // a claim starts at a random segment, so only a claim of everything creates both cursors
		p := f.NewProcess()
		m := p.Topic("orders")
		f.Must(p.Topics.Subscription(f.T.Context(), "orders", "worker")) // caches the dead-letter topic, as a GET does
		const reads = "get cursor 2, get head 2"
		f.WantOps("status", reads, func() { f.Must(p.Backlog.Status(f.T.Context(), "orders", "worker")) })
		f.WantOps("diagnosis", "get cursor 2, get head 3", func() { // also the head of the dead-letter topic
			report, err := p.Diagnose.Subscription(f.T.Context(), m, m.Subscriptions["worker"], "orders")
			if err != nil || report.Problems != nil || report.Inspection.Oldest != nil || report.LastClaim != f.Millis() {
				t.Errorf("got %+v and %v, want a healthy report with the time of the claim", report, err)
			}
		})
	})
}

func TestPaused(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.send("a", "b")
		for _, pause := range []func(bool){
			func(paused bool) { f.Must(f.Topics.PauseSubscription(f.T.Context(), "orders", "worker", paused)) },
			func(paused bool) { f.Must(f.Topics.Pause(f.T.Context(), "orders", paused)) },
		} {
			pause(true)
			f.Advance(time.Hour)
			f.wantMessage(f.want("error paused 2").Inspection.Oldest, "0 a ready 0")
			pause(false)
			if p := f.report(f.NewProcess()).Problems; len(p) == 0 || !strings.Contains(p[0].Cause, "exceeds the default max_latency") {
				t.Errorf("got %+v after the resume, want the messages to stay late", p)
			}
		}
	})
}

func TestNoConsumer(t *testing.T) {
	setup{topic: topics.Config{MinSegments: 2}, sub: topics.SubscriptionConfig{VisibilityTimeout: time.Hour}}.run(t, func(f *fixture) {
		f.Advance(time.Hour)
		f.want()
		f.send("a", "b", "c", "d")
		f.Advance(diagnose.IdleAfter - time.Second)
		f.want()
		f.Advance(time.Second)
		f.want("info no_consumer 4")

		f.Ack("orders", "worker", f.claim(1)...)
		f.want() // only the time of the last claim shows this consumer
		receipts := f.claim(1)
		f.Advance(diagnose.BusyIdleAfter - time.Second)
		f.want() // the consumer is busy
		f.Advance(time.Second)
		f.want("info no_consumer 2")
		f.Ack("orders", "worker", receipts...)
		f.want("info no_consumer 2")
	})
}

func TestDeadConsumer(t *testing.T) {
	setup{sub: topics.SubscriptionConfig{VisibilityTimeout: time.Hour, MaxInFlight: 2}}.run(t, func(f *fixture) {
		f.acceptLatency(24 * time.Hour)
		f.send("a", "b", "c")
		f.claim(2)
		end := f.Millis().Add(time.Hour)
		f.Advance(time.Minute)
		if report := f.want("info in_flight_limit 1"); report.FirstClaimEnd != end || report.Inspection.Oldest.ClaimExpires != end {
			t.Errorf("got %+v, want claims that end at %s", report, end)
		}
		f.Advance(59 * time.Minute)
		f.want() // another consumer may be about to take over
		f.Advance(10 * time.Second)
		report := f.want("info no_consumer 3")
		f.wantMessage(report.Inspection.Oldest, "0 a waiting 1 the claim expired")
		if report.Expired != 2 {
			t.Errorf("got %d messages in expired claims, want 2", report.Expired)
		}
	})
}

func TestLastClaimOfAHandoff(t *testing.T) {
	setup{deps: system.Deps{Profile: system.Embedded()}}.run(t, func(f *fixture) {
		f.send("a")
		f.Ack("orders", "worker", f.claim(1)...)
		claimed := make(chan error)
		go func() {
			_, err := f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: "orders", Subscription: "worker", Wait: 10 * time.Second})
			claimed <- err
		}()
		f.Advance(1100 * time.Millisecond)
		ops := teststore.Ops(f.Count(func() { f.send("b"); f.Must(<-claimed) }))
		if got := f.want().LastClaim; got != f.Millis() || !strings.Contains(ops, "transact 1") {
			t.Errorf("got a last claim at %s after %q, want a handoff at %s", got, ops, f.Millis())
		}
	})
}

func TestLastClaimOfAQuietDispatcher(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.send("a")
		f.Advance(time.Minute)
		always := func(*record.Head, int, int) bool { return true }
		dispatcher := consume.NewTriggerService(f.Consume, f.Catalog, false)
		claimed, err := dispatcher.ClaimIfQuiet(f.T.Context(), consume.ClaimRequest{Topic: "orders", Subscription: "worker"}, always)
		f.Must(err)
		if got := f.want().LastClaim; got != f.Millis() || len(claimed.Deliveries) != 1 {
			t.Errorf("got a last claim at %s after %d deliveries, want one delivery at %s", got, len(claimed.Deliveries), f.Millis())
		}
	})
}

func TestLastClaimFromALeaf(t *testing.T) {
	sub := topics.SubscriptionConfig{Backoff: []time.Duration{time.Hour}}
	setup{deps: system.Deps{MaxCursorBytes: 1}, sub: sub}.run(t, func(f *fixture) {
		f.send("a")
		f.fail("bad")
		f.claim(10) // moves the retry to a leaf
		f.Advance(time.Hour)
		f.claim(10)
		if got := f.report(f.NewProcess()).LastClaim; got != f.Millis() {
			t.Errorf("got a last claim at %s, want %s", got, f.Millis())
		}
	})
}

func TestKeyBlocked(t *testing.T) {
	for name, sub := range map[string]topics.SubscriptionConfig{
		"ordered":       ordered(time.Hour),
		"fair":          {Ordering: record.OrderingKey, Fair: true, Backoff: []time.Duration{time.Hour}},
		"limit per key": {MaxInFlightPerKey: 1, Backoff: []time.Duration{time.Hour}},
	} {
		for _, cursorBytes := range []int{0, 1} { // with 1, all unfinished messages move to leaves
			t.Run(fmt.Sprint(name, cursorBytes), func(t *testing.T) {
				setup{deps: system.Deps{MaxCursorBytes: cursorBytes}, sub: sub}.run(t, func(f *fixture) { testKeyBlocked(f, cursorBytes == 1) })
			})
		}
	}
}

func testKeyBlocked(f *fixture, wantLeaves bool) {
	f.acceptLatency(24 * time.Hour)
	f.send("poison")
	f.fail("no such customer") // before the other key arrives, which a fair subscription would serve first
	f.send("poison", "other", "poison")
	f.Ack("orders", "worker", f.claim(10)...)
	f.claim(10)
	m := f.Topic("orders")
	if records := f.QueryAll(record.CursorPK(m.Subscriptions["worker"].ID, m.Open[0].ID)); (len(records) > 1) != wantLeaves {
		f.T.Fatalf("the cursor has %d records, want leaves: %t", len(records), wantLeaves)
	}
	f.Advance(time.Hour - time.Second)
	report := f.want("info key_blocked 2") // and the consumer is not blamed
	f.wantMessage(report.MessageOf(wire.ProblemKeyBlocked), "0 poison waiting 1 no such customer")

	f.Advance(time.Second)
	f.want()
	f.fail("still no customer")
	if got := f.want("info key_blocked 2").LastClaim; got != f.Millis() {
		f.T.Errorf("got a last claim at %s, want %s", got, f.Millis())
	}
	f.send("free")
	f.Advance(diagnose.IdleAfter)
	f.want("info no_consumer 3", "info key_blocked 2")
}

func TestReasonOfAPoisonMessageWithoutBackoff(t *testing.T) {
	setup{sub: ordered()}.run(t, func(f *fixture) {
		f.send("poison", "poison")
		f.fail("first")
		f.fail("second")
		f.claim(1)
		report := f.want("info key_blocked 1")
		f.wantMessage(report.MessageOf(wire.ProblemKeyBlocked), "0 poison in_flight 3 second")
		f.Advance(report.Subscription.VisibilityTimeout)
		f.claim(1)
		f.wantMessage(f.want("info key_blocked 1").Inspection.Oldest, "0 poison in_flight 4 the claim expired")
	})
}

func TestFIFOQueue(t *testing.T) {
	setup{sub: ordered()}.run(t, func(f *fixture) {
		f.Subscribe("orders", record.SQSSubscription, topics.SubscriptionConfig{Ordering: record.OrderingKey, NoIsolation: true})
		f.send("group", "group", "group")
		for range 3 {
			f.Advance(time.Minute)
			receive := consume.ClaimRequest{Topic: "orders", Subscription: record.SQSSubscription, MaxMessages: 2, FIFO: true}
			f.Must(f.Consume.Claim(f.T.Context(), receive))
		}
		m := f.Topic("orders")
		report, err := f.Diagnose.Subscription(f.T.Context(), m, m.Subscriptions[record.SQSSubscription], "orders")
		f.Must(err)
		f.wantMessage(report.MessageOf(wire.ProblemKeyBlocked), "0 group in_flight 3 the claim expired")
	})
}

func TestKeyBlockedAcrossASplit(t *testing.T) {
	for fair, want := range map[bool]string{false: "info key_blocked 2", true: "info key_blocked 1"} {
		sub := ordered(time.Hour)
		sub.Fair = fair
		setup{sub: sub}.run(t, func(f *fixture) {
			f.send("poison")
			f.fail("bad")
			f.Must(f.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: "orders", Segment: f.Topic("orders").Open[0].ID}))
			f.send("poison", "other")
			if fair { // only a fair subscription gets the other key
				f.Ack("orders", "worker", f.claim(10)...)
			}
			f.Advance(time.Minute)
			report := f.want(want)
			f.wantMessage(report.MessageOf(wire.ProblemKeyBlocked), "0 poison waiting 1 bad")
		})
	}
}

func TestMessagesOutsideTheFilterAreNotBlamed(t *testing.T) {
	sub := ordered(time.Hour)
	sub.Filter, _ = queue.ParseFilter([]string{"key=poison"})
	setup{sub: sub}.run(t, func(f *fixture) {
		f.send("poison")
		f.fail("bad")
		f.send("poison", "other")
		f.Advance(time.Minute)
		f.want("info key_blocked 1")
	})
}

func TestBackoff(t *testing.T) {
	setup{sub: topics.SubscriptionConfig{Backoff: []time.Duration{time.Hour}}}.run(t, func(f *fixture) {
		f.send("a", "a")
		f.Ack("orders", "worker", f.claim(1)...)
		f.fail("timeout")
		report := f.want("info backoff 1")
		failing := report.MessageOf(wire.ProblemBackoff)
		f.wantMessage(failing, "1 a waiting 1 timeout")
		if failing.NextAttempt != f.Millis().Add(time.Hour) {
			t.Errorf("got the next attempt at %s, want it in an hour", failing.NextAttempt)
		}
	})
}

func TestDeadLetters(t *testing.T) {
	setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}.run(t, func(f *fixture) {
		dead := &fixture{f.System, "dead"}
		f.Subscribe("dead", "worker", topics.SubscriptionConfig{})
		f.send("a", "b")
		f.fail("bad")
		f.Advance(time.Minute)
		dead.want("info no_consumer 1")

		f.Must(f.Topics.Delete(f.T.Context(), "dead"))
		f.want("warning dead_letter_unusable 0", "info no_consumer 1")
		f.Advance(time.Minute)
		f.fail("bad too")
		report := f.want("error dead_letter_unusable 1")
		f.wantMessage(report.MessageOf(wire.ProblemDeadLetterUnusable), "1 b waiting 1 bad too")
	})
}

type failingTarget struct{}

func (failingTarget) Deliver(context.Context, trigger.Batch) trigger.Result {
	return trigger.Result{Err: errors.New("status 500"), Response: "password expired"}
}

func TestTriggerFailing(t *testing.T) {
	hooks := trigger.Hooks{Target: func(trigger.Config) (trigger.Target, error) { return failingTarget{}, nil }}
	setup{deps: system.Deps{Triggers: hooks}}.run(t, func(f *fixture) {
		f.Must(f.Triggers.Put(f.T.Context(), "orders", "worker", trigger.Config{Function: "handler"}))
		f.send("a")
		f.Advance(time.Minute)
		f.want()
		f.Advance(time.Minute)
		f.want("info trigger_failing 1") // no dispatcher runs

		ctx, cancel := context.WithTimeout(f.T.Context(), 14*time.Minute)
		defer cancel()
		f.Triggers.Run(ctx)
		report := f.want("error trigger_failing 1", "info backoff 1")
		// The response may quote a payload, so it must not follow the message to logs and dead letters.
		got, reason := report.Trigger.Health.LastError, report.Inspection.Oldest.Reason
		if got != "status 500: password expired" || reason != "status 500" {
			t.Errorf("got the last error %q and the reason %q, want the response in the first only", got, reason)
		}
	})
}

func TestUnreadablePayload(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.Send("orders", produce.Message{Body: make([]byte, 900_000)})
		f.Must(f.Objects.Delete(f.T.Context(), f.ObjectKeys()...))
		f.Restart()
		f.claim(1)
		report := f.want("error unreadable 1")
		f.wantMessage(report.MessageOf(wire.ProblemUnreadable), "0  waiting 1 payload_unreadable")
	})
}

func TestProblemsAreReportedWhileKeysCannotBeRead(t *testing.T) {
	setup{sub: ordered(time.Hour)}.run(t, func(f *fixture) {
		poison := produce.Message{Key: []byte("poison"), Body: make([]byte, 400_000)}
		f.Send("orders", poison, poison)
		f.fail("bad")
		f.Advance(time.Minute)
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "get object", Fault: fault.FailBefore})
		report := f.report(f.NewProcess(testsys.WithFaults(plan)))
		if len(report.Problems) != 1 || report.Problems[0].Code != wire.ProblemBackoff {
			t.Errorf("got %+v after\n%s\nwant only the problem backoff", report.Problems, plan.Trace())
		}
		f.wantMessage(report.Inspection.Oldest, "0  waiting 1 bad")
	})
}

func TestKeyScanIsBounded(t *testing.T) {
	setup{sub: ordered(time.Hour)}.run(t, func(f *fixture) {
		f.send(slices.Repeat([]string{"poison"}, 200)...)
		f.fail("bad")
		if cause := f.want("info key_blocked 127").Problems[0].Cause; !strings.Contains(cause, "at least 127") {
			t.Errorf("got %q, want a lower bound", cause)
		}
	})
}

// Each claim of a part of a retry copies its reason, so the record would grow with the number of claims.
func TestReasonsInClaimsAreBounded(t *testing.T) {
	sub := topics.SubscriptionConfig{Backoff: []time.Duration{time.Second}}
	setup{sub: sub, deps: system.Deps{MaxCursorBytes: 4000}}.run(t, func(f *fixture) {
		f.send("a", "b", "c", "d")
		failure := consume.ReleaseOptions{Reason: strings.Repeat("x", record.MaxReasonBytes)}
		f.Must(f.Consume.Release(f.T.Context(), f.topic, "worker", f.claim(4), failure))
		f.Advance(time.Second)
		for range 3 {
			f.claim(1)
		}
		m, withReason := f.Topic("orders"), 0
		cursor, _, err := meta.Fetch[*record.Cursor](f.T.Context(), f.Records, record.CursorKey(m.Subscriptions["worker"].ID, m.Open[0].ID))
		f.Must(err)
		for _, claim := range cursor.Claims {
			withReason += min(1, len(claim.Reason))
		}
		if len(cursor.Claims) != 3 || withReason != 2 {
			t.Errorf("%d of %d claims have a reason, want 2 of 3", withReason, len(cursor.Claims))
		}
	})
}

// corruptStore fails to decode one record.
type corruptStore struct {
	meta.Store
	key meta.Key
}

func (s corruptStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if key == s.key {
		return meta.Item{}, &queue.Error{Op: "decode record", Kind: queue.KindCorrupt}
	}
	return s.Store.Get(ctx, key)
}

func TestCorruptCursor(t *testing.T) {
	setup{topic: topics.Config{MinSegments: 2}}.run(t, func(f *fixture) {
		f.Must(f.Triggers.Put(f.T.Context(), "orders", "worker", trigger.Config{Function: "handler"}))
		f.send("a", "b")
		m := f.Topic("orders")
		p := f.NewProcess(testsys.WithMeta(corruptStore{f.Meta, record.CursorKey(m.Subscriptions["worker"].ID, m.Open[0].ID)}))
		if got := f.report(p); len(got.Problems) != 1 || got.Problems[0].Code != wire.ProblemUnreadable || len(got.Segments) != 1 {
			t.Errorf("got %+v, want the problem unreadable and the counts of the other segment", got)
		}
		if _, err := p.Backlog.Status(f.T.Context(), "orders", "worker"); !queue.Is(err, queue.KindCorrupt) {
			t.Errorf("Status returned %v, want it to fail rather than return incomplete counts", err)
		}
	})
}

func TestRetentionByTime(t *testing.T) {
	for want, config := range map[string]topics.Config{
		"error retention 0": {Retention: record.Retention{Age: 4 * time.Hour}},
		"info retention 0":  {DefaultTTL: 4 * time.Hour},
	} {
		setup{topic: config}.run(t, func(f *fixture) {
			f.send("a")
			f.Advance(3*time.Hour - time.Second)
			f.want("error no_consumer 1")
			f.Advance(time.Second)
			f.want("error no_consumer 1", want)
			f.Advance(time.Hour)
			if config.DefaultTTL == 0 {
				f.want("error dropped 1")
			} else {
				f.want("error no_consumer 0")
			}
		})
	}
}

func TestRetentionBySize(t *testing.T) {
	setup{topic: topics.Config{MinSegments: 2, Retention: record.Retention{Bytes: 1 << 20}}}.run(t, func(f *fixture) {
		send := func(keys ...string) {
			for _, key := range keys {
				f.Send("orders", produce.Message{Key: []byte(key), Body: make([]byte, 300_000)})
			}
		}
		send("a", "b")
		f.Ack("orders", "worker", f.claim(10)...)
		send("a", "b")
		f.want() // the topic is full, but retention drops finished messages first
		send("c")
		f.want("error retention 0")
	})
}

func TestFork(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.send("poison", "poison")
		f.Advance(time.Hour)
		f.Must(f.Topics.Fork(f.T.Context(), "orders", "copy", topics.Start{Kind: topics.StartLatest}))
		fork := &fixture{f.System, "copy"}
		f.Subscribe("copy", "worker", ordered(time.Hour))
		fork.want() // the messages are old, but the subscription is new
		fork.fail("bad")
		fork.send("poison")
		report := fork.want("info key_blocked 2")
		f.wantMessage(report.MessageOf(wire.ProblemKeyBlocked), "0 poison waiting 1 bad")
		f.want("error no_consumer 2")
	})
}
