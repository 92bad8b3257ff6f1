package consume_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const handoffOps = "append 1, put payload 1, take 1, transact 1"

// withHandoff runs a test with a topic "a" whose subscriptions "sub" and "other" have finished one message.
func withHandoff(t *testing.T, deps system.Deps, config topics.SubscriptionConfig, test func(s *testsys.System)) {
	if deps.Profile == (system.Profile{}) {
		deps.Profile = system.Embedded()
	}
	testsys.Simulate(t, deps, func(s *testsys.System) {
		s.CreateTopic("a", topics.Config{})
		s.Subscribe("a", "sub", config)
		s.Subscribe("a", "other", config)
		s.Send("a", produce.Message{Body: []byte("first")})
		for _, sub := range []string{"sub", "other"} {
			s.Ack("a", sub, testsys.Receipts(s.Claim("a", sub, 1))...)
		}
		test(s)
	})
}

type pollResult struct {
	messages []consumetest.Received
	err      error
}

// startPoll starts a long poll for one message, and returns when it has slept for a millisecond.
func startPoll(ctx context.Context, s *testsys.System, p *testsys.Process, sub string) <-chan pollResult {
	result := make(chan pollResult, 1)
	go func() {
		got, err := p.Consume.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: sub, MaxMessages: 1, Wait: 2 * time.Second})
		result <- pollResult{consumetest.Messages(s.T, got.Deliveries), err}
	}()
	time.Sleep(time.Millisecond)
	return result
}

func wantFirstDelivery(t teststore.TB, got pollResult, body string) {
	t.Helper()
	if got.err != nil || len(got.messages) != 1 || got.messages[0].Body != body || got.messages[0].Attempt != 1 {
		t.Fatalf("got %+v, want the first delivery of %q", got, body)
	}
}

func TestHandoffStoreCalls(t *testing.T) {
	const separate = "append 1, get cursor 1, get head 1, put payload 1, take 1"
	for name, tc := range map[string]struct {
		deps     system.Deps
		config   topics.SubscriptionConfig
		messages int
		ops      string
	}{
		"one message":              {messages: 1, ops: handoffOps},
		"more than the poll takes": {messages: 10, ops: handoffOps},
		"large append":             {messages: 11, ops: separate},
		"ordered by key":           {messages: 1, config: topics.SubscriptionConfig{Ordering: record.OrderingKey}, ops: handoffOps},
		"commit interval":          {messages: 1, deps: system.Deps{Profile: system.Embedded().WithCommitInterval(time.Second)}, ops: separate},
		"paid requests":            {messages: 1, deps: system.Deps{Profile: system.AWSProcess()}, ops: separate},
	} {
		t.Run(name, func(t *testing.T) {
			withHandoff(t, tc.deps, tc.config, func(s *testsys.System) {
				poll := startPoll(s.T.Context(), s, s.Process, "sub")
				start := time.Now()
				var got pollResult
				s.WantOps(name, tc.ops, func() {
					s.Send("a", slices.Repeat([]produce.Message{{Key: []byte("k"), Body: []byte("x")}}, tc.messages)...)
					got = <-poll
				})
				wantFirstDelivery(s.T, got, "x")
				if time.Since(start) != 0 {
					s.T.Errorf("the delivery took %v", time.Since(start))
				}
				s.Ack("a", "sub", consumetest.Receipts(got.messages)...)
				if rest := consumetest.Messages(s.T, s.Claim("a", "sub", 100).Deliveries); len(rest) != tc.messages-1 {
					s.T.Errorf("%d messages are left, want %d", len(rest), tc.messages-1)
				}
			})
		})
	}
}

func TestHandoffWakesOtherPolls(t *testing.T) {
	withHandoff(t, system.Deps{}, topics.SubscriptionConfig{}, func(s *testsys.System) {
		ctx := s.T.Context()
		first, second, other := startPoll(ctx, s, s.Process, "sub"), startPoll(ctx, s, s.Process, "sub"), startPoll(ctx, s, s.Process, "other")
		start := time.Now()
		s.WantOps("send", "append 1, get cursor 2, get head 2, put payload 1, take 3, transact 1", func() {
			s.Send("a", produce.Message{Key: []byte("k"), Body: []byte("x")}, produce.Message{Key: []byte("k"), Body: []byte("y")})
			wantFirstDelivery(s.T, <-first, "x")
			wantFirstDelivery(s.T, <-second, "y")
			wantFirstDelivery(s.T, <-other, "x")
		})
		if time.Since(start) != 0 {
			s.T.Errorf("the deliveries took %v", time.Since(start))
		}
	})
}

func TestHandoffAfterAnotherProcessAppended(t *testing.T) {
	withHandoff(t, system.Deps{}, topics.SubscriptionConfig{}, func(s *testsys.System) {
		poll := startPoll(s.T.Context(), s, s.Process, "sub")
		s.NewProcess().Send("a", produce.Message{Body: []byte("elsewhere")})
		start := time.Now()
		s.Send("a", produce.Message{Body: []byte("here")})
		wantFirstDelivery(s.T, <-poll, "elsewhere")
		wantFirstDelivery(s.T, <-startPoll(s.T.Context(), s, s.Process, "sub"), "here")
		if time.Since(start) != time.Millisecond {
			s.T.Errorf("the deliveries took %v", time.Since(start))
		}
	})
}

func TestHandoffKeepsTheOrderOfAKey(t *testing.T) {
	withHandoff(t, system.Deps{}, topics.SubscriptionConfig{Ordering: record.OrderingKey}, func(s *testsys.System) {
		message := func(body string) produce.Message { return produce.Message{Key: []byte(body[:1]), Body: []byte(body)} }
		poll := startPoll(s.T.Context(), s, s.Process, "sub")
		s.NewProcess().Send("a", message("a1"))
		s.Send("a", message("b1")) // the handoff is planned for the offset of a1, and fails
		wantFirstDelivery(s.T, <-poll, "a1")
		wantFirstDelivery(s.T, <-startPoll(s.T.Context(), s, s.Process, "sub"), "b1")

		poll = startPoll(s.T.Context(), s, s.Process, "sub")
		s.WantOps("another key", handoffOps, func() {
			s.Send("a", message("c1"))
			wantFirstDelivery(s.T, <-poll, "c1")
		})
		poll = startPoll(s.T.Context(), s, s.Process, "sub")
		s.Send("a", message("a2"), message("c2"))
		if got := <-poll; got.err != nil || len(got.messages) > 0 {
			s.T.Errorf("got %+v, although both keys have a message in flight", got)
		}
	})
}

// A fair subscription claims from a segment before its predecessor is drained.
func TestHandoffKeepsTheOrderOfAKeyAcrossASplit(t *testing.T) {
	withHandoff(t, system.Deps{}, topics.SubscriptionConfig{Ordering: record.OrderingKey, Fair: true}, func(s *testsys.System) {
		s.Send("a", produce.Message{Key: []byte("held")})
		s.Claim("a", "sub", 1)
		s.Must(s.Scale.Split(s.T.Context(), scale.SplitRequest{Topic: "a", Segment: s.Topic("a").Open[0].ID}))
		for key := range byte(20) { // a handoff needs a cursor in the successor
			s.Send("a", produce.Message{Key: []byte{'a' + key}})
		}
		s.Ack("a", "sub", testsys.Receipts(s.Claim("a", "sub", 20))...)
		poll := startPoll(s.T.Context(), s, s.Process, "sub")
		s.Send("a", produce.Message{Key: []byte("held")})
		if got := <-poll; got.err != nil || len(got.messages) > 0 {
			s.T.Errorf("got %+v, although the key has a message in flight", got)
		}
	})
}

func TestHandoffWaitsForItsTransaction(t *testing.T) {
	for _, canceled := range []bool{false, true} {
		withHandoff(t, system.Deps{}, topics.SubscriptionConfig{}, func(s *testsys.System) {
			ctx, cancel := context.WithCancel(s.T.Context())
			defer cancel()
			var poll <-chan pollResult
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
				if canceled {
					cancel()
				}
				time.Sleep(3 * time.Second) // longer than the poll's wait
				if len(poll) > 0 {
					s.T.Errorf("the poll returned before the transaction")
				}
			}}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.Delay})
			p := s.NewProcess(testsys.WithFaults(plan))
			poll = startPoll(ctx, s, p, "sub")
			p.Send("a", produce.Message{Body: []byte("x")})
			got := <-poll
			if len(plan.Fired()) != 1 {
				s.T.Fatalf("no transaction: %s", plan.Trace())
			}
			if canceled {
				if !queue.Is(got.err, queue.KindCanceled) {
					s.T.Fatalf("got %+v, want a cancellation", got)
				}
				got = <-startPoll(s.T.Context(), s, p, "sub")
			}
			wantFirstDelivery(s.T, got, "x")
		})
	}
}

// TestHandoffFaults checks that a message is stored once and delivered once, whichever call fails.
func TestHandoffFaults(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withHandoff(t, system.Deps{}, topics.SubscriptionConfig{}, func(s *testsys.System) {
			p := s.NewProcess(testsys.WithFaults(plan))
			poll := startPoll(s.T.Context(), s, p, "sub")
			s.Must(p.TrySend(produce.Request{Topic: "a", Messages: []produce.Message{{Body: []byte("x")}}}))
			synctest.Wait()
			plan.Release()
			got := <-poll
			plan.Heal()
			if got.err != nil { // one of the poll's first reads failed
				got = <-startPoll(s.T.Context(), s, p, "sub")
			}
			wantFirstDelivery(s.T, got, "x")
			s.Ack("a", "sub", consumetest.Receipts(got.messages)...)
			status, err := s.Backlog.Status(s.T.Context(), "a", "sub")
			if err != nil || status.Segments[0].Committed != 2 || status.Segments[0].End != 2 {
				s.T.Errorf("status %+v, %v; want two messages, both done", status, err)
			}
		})
	}, fault.FailBefore, fault.FailAfter, fault.Late, fault.Throttle, fault.Repeat)
}

// The transaction arrives after the producer and the poll have both looked for it, just before the producer's retry.
func TestLateHandoffIsReverted(t *testing.T) {
	withHandoff(t, system.Deps{Reverts: consume.NewRevertQueue()}, topics.SubscriptionConfig{}, func(s *testsys.System) {
		var plan *fault.Plan
		plan = fault.NewPlan(fault.Options{Before: func(context.Context) { plan.Release() }},
			fault.Rule{Op: "transact", Nth: 1, Fault: fault.Late}, fault.Rule{Op: "append", Nth: 2, Fault: fault.Delay})
		p := s.NewProcess(testsys.WithFaults(plan))
		poll := startPoll(s.T.Context(), s, p, "sub")
		p.Send("a", produce.Message{Body: []byte("x")})
		if got := <-poll; got.err != nil || len(got.messages) != 0 {
			s.T.Fatalf("got %+v, want nothing", got)
		}
		p.Consume.Reverts.RetryDue(s.T.Context(), p.Consume)
		wantFirstDelivery(s.T, <-startPoll(s.T.Context(), s, p, "sub"), "x")
	})
}

// The poll's client leaves, and the transaction hangs for longer than the poll waits for its outcome.
func TestHandoffThatOutlastsItsPollIsReverted(t *testing.T) {
	withHandoff(t, system.Deps{Reverts: consume.NewRevertQueue()}, topics.SubscriptionConfig{}, func(s *testsys.System) {
		ctx, cancel := context.WithCancel(s.T.Context())
		defer cancel()
		var poll <-chan pollResult
		p := s.NewProcess(testsys.WithFaults(fault.NewPlan(fault.Options{Before: func(context.Context) {
			cancel()
			<-poll
		}}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.Delay})))
		poll = startPoll(ctx, s, p, "sub")
		p.Send("a", produce.Message{Body: []byte("x")})
		if !p.Consume.Reverts.RetryDue(s.T.Context(), p.Consume) {
			s.T.Error("nothing was reverted")
		}
		wantFirstDelivery(s.T, <-startPoll(s.T.Context(), s, p, "sub"), "x")
	})
}

// Under a steady load, each message signals the polls that did not get it. They must still count as idle.
func TestHandoffRightAfterASignal(t *testing.T) {
	withHandoff(t, system.Deps{}, topics.SubscriptionConfig{}, func(s *testsys.System) {
		poll := startPoll(s.T.Context(), s, s.Process, "sub")
		s.Hub.Signal(s.Topic("a").ID())
		synctest.Wait()
		s.WantOps("send", handoffOps, func() {
			s.Send("a", produce.Message{Body: []byte("x")})
			wantFirstDelivery(s.T, <-poll, "x")
		})
	})
}
