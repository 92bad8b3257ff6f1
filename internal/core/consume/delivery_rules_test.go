package consume_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// This file states the rules of delivery in terms of what consumers and operators observe. TestDeliveryRules runs each on every
// cursor layout (delivery_layouts_test.go). In a body such as "a1", the letter is the key.

func deliveryRules() []deliveryRule {
	return slices.Concat(claimRules(), receiptRules(), retryRules(), deadLetterRules(), stopRules(), lastAttemptRules(),
		selectionRules(), keyRules(), limitRules(), wakeRules(), operatorRules())
}

func claimRules() []deliveryRule {
	return []deliveryRule{{
		name: "an acknowledged message never returns",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.ack("b0 d0")
			f.claimAfter(timeout, "a0#2 c0#2")
			f.ack("a0 c0")
			f.wantFinished()
		},
	}, {
		name:      "concurrent processes never share a message",
		appliesTo: holdsLargeClaims,
		messages:  "a0 b0 c0 d0 e0 f0 g0 h0",
		test: func(f *ruleFixture) {
			for attempt := range uint32(3) {
				var wg sync.WaitGroup
				results := make([]consume.Claimed, 4)
				for i := range results {
					s := consume.New(f.Deps)
					wg.Go(func() {
						var err error
						if results[i], err = s.Claim(f.t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 2}); err != nil {
							f.t.Error(err)
						}
					})
				}
				wg.Wait()
				var got []consumetest.Received
				for _, claimed := range results {
					got = append(got, f.received(claimed)...)
				}
				got = append(got, slices.Concat(f.responses(consume.ClaimRequest{})...)...)
				f.wantMessages(got, atAttempt(attempt+1, strings.Join(f.stored, " ")))
				f.Advance(timeout)
			}
		},
	}, {
		name: "a claim hides its messages for the visibility timeout",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.claimAfter(timeout, atAttempt(2, fourKeys))
			f.claimAfter(timeout, atAttempt(3, fourKeys))
		},
	}, {
		name: "a request can set the visibility timeout",
		test: func(f *ruleFixture) {
			f.claimWith(consume.ClaimRequest{Visibility: time.Hour}, fourKeys)
			f.Advance(time.Hour - time.Millisecond)
			f.claim("")
			f.Advance(time.Millisecond)
			f.claimWith(consume.ClaimRequest{Visibility: time.Second}, atAttempt(2, fourKeys))
			f.claimAfter(time.Second, atAttempt(3, fourKeys))
		},
	}, {
		name:     "a delivery that stays visible counts",
		messages: "a0",
		test: func(f *ruleFixture) {
			for _, want := range []string{"a0", "a0#2", "a0#3"} {
				_, got, err := f.request(consume.ClaimRequest{StayVisible: true})
				f.Must(err)
				f.wantMessages(got, want)
			}
			f.ack("a0")
			f.wantFinished()
		},
	}, {
		name:      "redeliveries keep the time of the first delivery",
		configure: func(s *record.Subscription) { s.KeepFirstDelivery = true },
		messages:  "a0",
		test: func(f *ruleFixture) {
			f.Advance(time.Second)
			first := f.Millis()
			f.claim("a0")
			f.release("a0", consumetest.FailFor(time.Second, ""))
			f.claimAfter(time.Second, "a0#2")
			f.Advance(timeout)
			claimed, got, err := f.request(consume.ClaimRequest{})
			f.Must(err)
			f.wantMessages(got, "a0#3")
			f.want("first delivered", claimed.Deliveries[0].FirstDelivered, first)
		},
	}, {
		name: "a pause stops claims, but neither acks nor timeouts",
		test: func(f *ruleFixture) {
			wantPaused := func() {
				f.sub.Paused = true
				claimed, got, err := f.request(consume.ClaimRequest{})
				f.want("paused, messages, error", []any{claimed.Paused, len(got), err}, []any{true, 0, nil})
			}
			wantPaused()
			f.sub.Paused = false
			f.claim(fourKeys)
			wantPaused()
			f.ack("a0")
			f.release("b0", consume.ReleaseOptions{})
			f.Advance(timeout)
			wantPaused()
			f.sub.Paused = false
			f.claim("b0#2 c0#2 d0#2")
		},
	}, {
		name: "a reverted delivery does not count",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("a0 b0", consume.ReleaseOptions{})
			f.claim("a0#2 b0#2")
			f.service().Revert(f.t.Context(), "a", "sub", f.receipts("a0 d0"), nil)
			f.claim("a0#2 d0")
		},
	}, {
		name: "a claim whose caller has left is reverted",
		test: func(f *ruleFixture) {
			for attempt := range uint32(2) {
				ctx, cancel := context.WithCancel(f.t.Context())
				deps := f.Deps
				deps.Meta = consumetest.RacedStore{Store: deps.Meta, After: func() bool { cancel(); return false }}
				_, err := consume.New(deps).Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub"})
				f.want("canceled", queue.Is(err, queue.KindCanceled), true)
				f.claim(atAttempt(attempt+1, fourKeys))
				f.release(fourKeys, consume.ReleaseOptions{})
			}
		},
	}, {
		name: "a claim whose bodies cannot be read is reverted",
		test: func(f *ruleFixture) {
			for attempt := range uint32(2) {
				deps := f.Deps
				deps.Log = f.DepsOn(f.Faulty(fault.NewPlan(fault.Options{}, fault.Rule{Op: "get object", Fault: fault.FailBefore}))).Log
				claimed, err := consume.New(deps).Claim(f.t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
				f.want("deliveries, retryable", []any{len(claimed.Deliveries), queue.Retryable(err)}, []any{0, true})
				f.claim(atAttempt(attempt+1, fourKeys))
				f.release(fourKeys, consume.ReleaseOptions{})
			}
		},
	}}
}

// atAttempt returns bodies in the form that ruleFixture.claim expects of the given attempt.
func atAttempt(attempt uint32, bodies string) string {
	if attempt == 1 {
		return bodies
	}
	suffix := fmt.Sprintf("#%d", attempt)
	return strings.ReplaceAll(bodies, " ", suffix+" ") + suffix
}

func receiptRules() []deliveryRule {
	return []deliveryRule{{
		name: "an ack can be repeated",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			for _, bodies := range []string{"b0 d0", "b0 d0", fourKeys, fourKeys} {
				f.ack(bodies)
			}
			f.wantFinished()
			f.ack(fourKeys)
		},
	}, {
		name: "a claim request can carry acks",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("b0", consume.ReleaseOptions{})
			claimed, got, err := f.request(consume.ClaimRequest{Ack: f.receipts("a0 b0 d0")})
			f.Must(err)
			f.wantMessages(got, "b0#2")
			f.want("results", []any{claimed.Acked[0], queue.CodeOf(claimed.Acked[1]), claimed.Acked[2]}, []any{nil, queue.CodeClaimLost, nil})
			f.claimAfter(timeout, "b0#3 c0#2")
		},
	}, {
		name: "an extension postpones only its own messages",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.extend("b0 d0", time.Hour)
			f.claimAfter(timeout, "a0#2 c0#2")
			f.ack("a0 c0 d0")
			f.claimAfter(time.Hour-timeout, "b0#2")
		},
	}, {
		name: "an extension can shorten a claim",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.extend("b0 d0", time.Second)
			f.claimAfter(time.Second, "b0#2 d0#2")
			errs, err := f.service().Expire(f.t.Context(), "a", "sub", f.receipts("a0 d0"))
			f.WantNoErrors("expire", errs, err)
			f.claim("a0#2 d0#3")
		},
	}, {
		name: "a receipt outlasts its claim until the message is claimed again",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.Advance(time.Hour)
			f.ack("a0")
			f.extend("b0", 2*time.Second)
			f.release("d0", consumetest.FailFor(time.Second, ""))
			f.claim("c0#2")
			f.claimAfter(time.Second, "d0#2")
			f.claimAfter(time.Second, "b0#2")
		},
	}, {
		name: "a receipt is lost once its message is claimed again",
		test: func(f *ruleFixture) {
			former := consumetest.Receipts(f.claim(fourKeys))
			f.Advance(timeout)
			f.claim(atAttempt(2, fourKeys))
			f.wantClaimLost(former)
			f.claimAfter(timeout, atAttempt(3, fourKeys))
		},
	}, {
		name: "a receipt is lost once its message is released",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("b0 d0", consumetest.FailFor(time.Second, ""))
			f.Advance(time.Millisecond) // a repetition within the same millisecond looks like a resent update
			f.wantClaimLost(f.receipts("b0 d0"))
			f.claimAfter(time.Second-time.Millisecond, "b0#2 d0#2")
		},
	}}
}

func withBackoff(s *record.Subscription) { s.Backoff = []time.Duration{time.Second, time.Minute} }

func retryRules() []deliveryRule {
	return []deliveryRule{{
		name: "a release counts as a delivery unless it is uncounted",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("a0 b0", consume.ReleaseOptions{})
			f.release("c0 d0", consume.ReleaseOptions{Uncounted: true})
			f.claim("a0#2 b0#2 c0 d0")
			f.release("a0 c0", consume.ReleaseOptions{})
			f.release("b0 d0", consume.ReleaseOptions{Uncounted: true})
			f.claim("a0#3 b0#2 c0#2 d0")
		},
	}, {
		name:      "a release delay replaces the backoff and the visibility timeout",
		configure: withBackoff,
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("a0", consumetest.FailFor(time.Hour, ""))
			f.release("b0 d0", consumetest.FailFor(5*time.Second, ""))
			f.release("c0", consumetest.FailFor(0, ""))
			f.claim("c0#2")
			f.claimAfter(5*time.Second, "b0#2 d0#2")
			f.ack("b0 c0 d0")
			f.claimAfter(time.Hour-5*time.Second, "a0#2")
		},
	}, {
		name:      "the backoff follows the delivery count, and its last delay repeats",
		configure: withBackoff,
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			for i, delay := range []time.Duration{time.Second, time.Minute, time.Minute} {
				f.release(fourKeys, consume.ReleaseOptions{})
				f.claimAfter(delay, atAttempt(uint32(i+2), fourKeys))
			}
		},
	}, {
		name:      "expired claims back off from the second delivery on",
		configure: withBackoff,
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.claimAfter(timeout, atAttempt(2, fourKeys))
			f.Advance(timeout)
			f.claim("")
			f.wantStatus(0, 0, 4)
			f.ack("a0")
			f.claimAfter(time.Minute, "b0#3 c0#3 d0#3")
		},
	}, {
		name:     "an expired run returns in halves, and then one at a time",
		messages: "a0 b0 c0 d0 e0 f0 g0 h0",
		test:     testSmallerRuns,
	}, {
		name:      "an expired run of one key returns in halves, and then one at a time",
		appliesTo: func(l ruleLayout) bool { return !l.ordered }, // with ordering, a key's next message waits for the ack
		messages:  "a0 a1 a2 a3 a4 a5 a6 a7",
		test:      testSmallerRuns,
	}, {
		name:      "the last delivery after an expiry is alone",
		configure: func(s *record.Subscription) { s.MaxDeliveries = 2 },
		messages:  "a0 b0 c0 d0 e0 f0 g0 h0",
		test: func(f *ruleFixture) {
			runs := runsOf(slices.Concat(f.responses(consume.ClaimRequest{})...))
			f.Advance(timeout)
			f.wantPieces(runs, func(int) int { return 1 })
		},
	}}
}

// runsOf returns the bodies of each claim.
func runsOf(got []consumetest.Received) map[queue.ClaimID][]string {
	runs := make(map[queue.ClaimID][]string)
	for _, m := range got {
		runs[m.Claim] = append(runs[m.Claim], m.Body)
	}
	return runs
}

// wantPieces claims all messages for the second time, and checks how many of each run a response has.
func (f *ruleFixture) wantPieces(runs map[queue.ClaimID][]string, most func(runLength int) int) {
	f.t.Helper()
	responses := f.responses(consume.ClaimRequest{})
	f.wantMessages(slices.Concat(responses...), atAttempt(2, strings.Join(f.stored, " ")))
	for _, response := range responses {
		for _, run := range runs {
			piece := slices.DeleteFunc(slices.Clone(response), func(m consumetest.Received) bool { return !slices.Contains(run, m.Body) })
			if len(piece) > most(len(run)) {
				f.t.Fatalf("one response has %d messages of the run %v", len(piece), run)
			}
		}
	}
}

func testSmallerRuns(f *ruleFixture) {
	runs := runsOf(slices.Concat(f.responses(consume.ClaimRequest{})...))
	f.Advance(timeout)
	f.wantPieces(runs, func(n int) int { return max(1, n/2) })
	f.Advance(timeout)
	f.want("responses after the second expiry", len(f.responses(consume.ClaimRequest{})), len(f.stored))
}

func twoDeliveries(s *record.Subscription) { s.MaxDeliveries = 2 }

func deadLetterRules() []deliveryRule {
	return []deliveryRule{{
		name:      "the release of the last delivery moves a message, with the last reason given",
		configure: twoDeliveries,
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("a0 b0", consume.ReleaseOptions{Reason: "first"})
			f.release("c0 d0", consume.ReleaseOptions{})
			f.claim(atAttempt(2, fourKeys))
			f.release("c0", consume.ReleaseOptions{Uncounted: true})
			f.wantDeadLetters()
			f.release("a0", consume.ReleaseOptions{Reason: "second"})
			f.release("b0 d0", consume.ReleaseOptions{})
			f.wantDeadLetters("a0 #2 second", "b0 #2 first", "d0 #2 max_deliveries")
			f.claim("c0#2")
			f.ack("c0")
			f.wantFinished()
		},
	}, {
		name:      "the expiry of the last delivery moves a message, without a backoff",
		configure: func(s *record.Subscription) { s.MaxDeliveries, s.Backoff = 2, []time.Duration{time.Hour} },
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.claimAfter(timeout, atAttempt(2, fourKeys))
			f.ack("b0 c0")
			f.Advance(timeout - time.Millisecond)
			f.claim("")
			f.wantDeadLetters()
			f.Advance(time.Millisecond)
			f.claim("")
			f.wantDeadLetters("a0 #2 max_deliveries", "d0 #2 max_deliveries")
			f.wantFinished()
		},
	}, {
		name: "a consumer can reject a message",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("b0 d0", consume.ReleaseOptions{DeadLetter: true})
			f.wantDeadLetters("b0 #1 rejected", "d0 #1 rejected")
			f.claimAfter(timeout, "a0#2 c0#2")
		},
	}, {
		name:      "exhausted messages stay while the dead-letter topic is missing",
		configure: func(s *record.Subscription) { s.MaxDeliveries = 1 },
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.Registry.Drop("dead")
			f.ack("b0 c0")
			f.release("a0", consume.ReleaseOptions{Reason: "failed"})
			f.Advance(timeout)
			f.claim("")
			f.wantStatus(0, 0, 2)
			f.CreateTopic("dead", 1, nil)
			f.claimAfter(time.Minute, "")
			f.wantDeadLetters("a0 #1 failed", "d0 #1 max_deliveries")
			f.wantFinished()
		},
	}}
}

// withTTL gives the messages with the given keys a time to live.
func withTTL(keys string, ttl time.Duration) func(*batch.Record) {
	return func(r *batch.Record) {
		if strings.Contains(keys, string(r.Key)) {
			r.TTL = ttl
		}
	}
}

// withKind gives the messages with the given keys the header "kind".
func withKind(keys, kind string) func(*batch.Record) {
	return func(r *batch.Record) {
		if strings.Contains(keys, string(r.Key)) {
			r.Headers = batch.Headers(nil).Merge(map[string]string{"kind": kind})
		}
	}
}

func selectionRules() []deliveryRule {
	return []deliveryRule{{
		name: "an expired message is not delivered",
		edit: withTTL("bd", time.Second),
		test: func(f *ruleFixture) {
			f.Advance(time.Second)
			f.wantStatus(2, 0, 0)
			f.claim("a0 c0")
			f.ack("a0 c0")
			f.wantFinished()
		},
	}, {
		name:      "an expired message is neither redelivered nor dead-lettered",
		edit:      withTTL("abd", 10*time.Second),
		configure: twoDeliveries,
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("a0", consumetest.FailFor(timeout, ""))
			f.release("b0", consume.ReleaseOptions{})
			f.claim("b0#2")
			f.claimAfter(timeout, "c0#2")
			f.ack("c0")
			f.wantFinished()
			f.wantDeadLetters()
		},
	}, {
		name: "a truncated message is neither delivered nor redelivered",
		test: func(f *ruleFixture) {
			f.Truncate(f.seg, f.offsetOf("b0"))
			f.Restart()
			f.claim("b0 c0 d0")
			f.release("b0", consumetest.FailFor(timeout, ""))
			f.Truncate(f.seg, f.offsetOf("d0"))
			f.Restart()
			f.claimAfter(timeout, "d0#2")
			f.ack("d0")
			f.wantFinished()
		},
	}, {
		name:      "a message that does not match the filter is finished without a delivery",
		edit:      withKind("bc", "match"),
		configure: func(s *record.Subscription) { s.Filter = kindIs("match") },
		test: func(f *ruleFixture) {
			f.wantStatus(2, 0, 0)
			f.claim("b0 c0")
			f.ack("b0 c0")
			f.sub.Filter = queue.Filter{}
			f.wantFinished()
		},
	}}
}

// finishAll claims and acknowledges until no message is available. It returns the bodies, sorted by key but otherwise in the order
// of their delivery.
func (f *ruleFixture) finishAll(req consume.ClaimRequest) string {
	f.t.Helper()
	var bodies []string
	for got := slices.Concat(f.responses(req)...); len(got) > 0; got = slices.Concat(f.responses(req)...) {
		f.ack(bodiesOf(got))
		bodies = append(bodies, strings.Fields(bodiesOf(got))...)
	}
	slices.SortStableFunc(bodies, func(a, b string) int { return slices.Compare(consumetest.KeyOf(a), consumetest.KeyOf(b)) })
	return strings.Join(bodies, " ")
}

func bodiesOf(got []consumetest.Received) string {
	bodies := make([]string, len(got))
	for i, m := range got {
		bodies[i] = m.Body
	}
	return strings.Join(bodies, " ")
}

// keyRuns returns the key of each run of adjacent messages with the same key.
func keyRuns(got []consumetest.Received) (keys []string) {
	for _, m := range got {
		keys = append(keys, string(consumetest.KeyOf(m.Body)))
	}
	return slices.Compact(keys)
}

func testBlockedKeys(f *ruleFixture) {
	one := consume.ClaimRequest{MaxMessages: 1}
	f.claimWith(one, fourKeys)
	f.release("a0", consumetest.FailFor(time.Second, ""))
	f.claim("")
	f.ack("b0")
	f.claim("b1")
	f.release("c0", consume.ReleaseOptions{DeadLetter: true})
	f.claim("c1")
	f.operate(backlog.ActionSkip, "d0")
	f.claim("d1")
	f.ack("b1 c1 d1")
	f.Advance(time.Second)
	f.claimWith(one, "a0#2")
	f.Advance(timeout)
	f.claimWith(one, "a0#3")
	f.ack("a0")
	f.claim("a1")
}

func keyRules() []deliveryRule {
	one := consume.ClaimRequest{MaxMessages: 1}
	return []deliveryRule{{
		name:      "the messages of a key are delivered in order",
		appliesTo: isOrdered,
		messages:  "a0 b0 a1 a2 c0 b1 a3 a4",
		test: func(f *ruleFixture) {
			f.Send(f.m, "a5 b2 d0")
			f.want("delivered", f.finishAll(consume.ClaimRequest{MaxMessages: 3}), "a0 a1 a2 a3 a4 a5 b0 b1 b2 c0 d0")
			f.wantFinished()
		},
	}, {
		name:      "a message blocks its key, and no other, until it is finished",
		appliesTo: isOrdered,
		messages:  "a0 b0 c0 d0 a1 b1 c1 d1",
		test:      testBlockedKeys,
	}, {
		name:      "a message blocks the adjacent one of its key until it is finished",
		appliesTo: isOrdered,
		messages:  "a0 a1 b0 b1 c0 c1 d0 d1",
		test:      testBlockedKeys,
	}, {
		name:      "a message blocks those of its key that are sent later",
		appliesTo: isOrdered,
		messages:  "a0 b0",
		test: func(f *ruleFixture) {
			f.claim("a0 b0")
			f.Send(f.m, "a1 b1")
			f.release("b0", consumetest.FailFor(time.Second, ""))
			f.claim("")
			f.Advance(time.Second)
			f.claimWith(one, "b0#2")
			f.ack("a0 b0")
			f.claim("a1 b1")
		},
	}, {
		name:      "a FIFO claim delivers each key in order, to one response at a time",
		appliesTo: isOrdered,
		messages:  "a0 b0 a1 b1 a2 b2",
		test: func(f *ruleFixture) {
			fifo := consume.ClaimRequest{FIFO: true, MaxMessages: 4}
			responses := f.responses(fifo)
			var groups []string
			for _, response := range responses {
				groups = append(groups, keyRuns(response)...)
			}
			f.want("the runs of each key in flight", slices.Sorted(slices.Values(groups)), "[a b]")
			f.release(bodiesOf(slices.Concat(responses...)), consume.ReleaseOptions{})
			f.want("delivered", f.finishAll(fifo), "a0 a1 a2 b0 b1 b2")
		},
	}, {
		name: "a FIFO claim takes as many messages of one key as it can",
		// These leaves have one message of each key, and only a fair claim continues in a key's next leaf.
		appliesTo: func(l ruleLayout) bool { return l.ordered && !l.distributed && (!l.split || l.fair) },
		messages:  "a0 b0 a1 b1 a2 b2 a3 b3",
		test: func(f *ruleFixture) {
			var got []string
			for _, response := range f.responses(consume.ClaimRequest{FIFO: true, MaxMessages: 4}) {
				got = append(got, bodiesOf(response))
			}
			slices.Sort(got)
			f.want("responses", strings.Join(got, ", "), "a0 a1 a2 a3, b0 b1 b2 b3")
		},
	}, {
		name:      "the limit per key counts messages in flight and waiting",
		appliesTo: func(l ruleLayout) bool { return tracksKeys(l) && !l.ordered },
		messages:  "a0 a1 b0 a2 a3 a4",
		configure: func(s *record.Subscription) { s.MaxInFlightPerKey = 2 },
		test: func(f *ruleFixture) {
			f.Send(f.m, "a5 c0")
			f.claim("a0 a1 b0 c0")
			f.release("a0", consumetest.FailFor(time.Second, ""))
			f.claim("")
			f.ack("a1")
			f.claim("a2")
			f.ack("a2")
			f.claim("a3")
			f.ack("a3")
			f.claim("a4")
			f.claimAfter(time.Second, "a0#2")
			f.ack("a0")
			f.claim("a5")
		},
	}, {
		name:      "with ordering, the limit per key applies to a response",
		appliesTo: isOrdered,
		messages:  "a0 a1 a2 a3 a4",
		configure: func(s *record.Subscription) { s.MaxInFlightPerKey = 2 },
		test: func(f *ruleFixture) {
			for range f.stored {
				got := slices.Concat(f.responses(consume.ClaimRequest{})...)
				if len(got) > 2 {
					f.t.Fatalf("claimed %s", bodiesOf(got))
				}
				if len(got) > 0 {
					f.ack(bodiesOf(got))
				}
			}
			f.wantFinished()
		},
	}}
}

// wantResponses claims all messages twice, and checks the size of the largest response.
func (f *ruleFixture) wantResponses(req consume.ClaimRequest, largest int) {
	f.t.Helper()
	all := strings.Join(f.stored, " ")
	for attempt := range uint32(2) {
		responses := f.responses(req)
		f.wantMessages(slices.Concat(responses...), atAttempt(attempt+1, all))
		f.want("the largest response", len(slices.MaxFunc(responses, func(a, b []consumetest.Received) int { return len(a) - len(b) })), largest)
		f.release(all, consume.ReleaseOptions{})
	}
}

// claimCount claims all messages that are available now, and checks their number.
func (f *ruleFixture) claimCount(req consume.ClaimRequest, want int) []consumetest.Received {
	f.t.Helper()
	got := slices.Concat(f.responses(req)...)
	f.want("messages claimed", len(got), want)
	return got
}

func limitRules() []deliveryRule {
	const eightKeys = "a0 b0 c0 d0 e0 f0 g0 h0"
	perMinute := record.RateLimit{Deliveries: 1, Period: time.Minute, Burst: 3}
	return []deliveryRule{{
		name:      "a response has at most the requested messages",
		appliesTo: holdsLargeClaims,
		messages:  eightKeys,
		test:      func(f *ruleFixture) { f.wantResponses(consume.ClaimRequest{MaxMessages: 4}, 4) },
	}, {
		name:      "a response has at most the requested bytes",
		appliesTo: holdsLargeClaims,
		messages:  eightKeys,
		test:      func(f *ruleFixture) { f.wantResponses(consume.ClaimRequest{MaxBytes: 9}, 4) },
	}, {
		name: "a message above the byte limit is delivered alone",
		test: func(f *ruleFixture) { f.wantResponses(consume.ClaimRequest{MaxBytes: 1}, 1) },
	}, {
		name:      "max_in_flight limits the live claims of a segment",
		messages:  eightKeys,
		configure: func(s *record.Subscription) { s.MaxInFlight = 4 },
		test: func(f *ruleFixture) {
			held := f.claimCount(consume.ClaimRequest{MaxMessages: 3}, 4)
			_, _, err := f.request(consume.ClaimRequest{})
			teststore.WantCode(f.t, err, queue.CodeTooManyInFlight)
			f.ack(held[0].Body)
			f.claimCount(consume.ClaimRequest{}, 1)
			f.release(bodiesOf(held[1:3]), consumetest.FailFor(time.Hour, ""))
			f.claimCount(consume.ClaimRequest{}, 2)
			f.Advance(timeout)
			f.claimCount(consume.ClaimRequest{}, 4)
		},
	}, {
		name:      "max_in_flight counts later messages against earlier ones",
		appliesTo: func(l ruleLayout) bool { return !l.predecessor }, // the limit is per segment, and a predecessor gets no later messages
		messages:  "a0 b0",
		configure: func(s *record.Subscription) { s.MaxInFlight = 3 },
		test: func(f *ruleFixture) {
			f.claim("a0 b0")
			f.release("a0 b0", consumetest.FailFor(time.Second, ""))
			f.Send(f.m, "c0 d0")
			f.claim("c0 d0")
			f.Advance(time.Second)
			f.claimCount(consume.ClaimRequest{}, 1)
		},
	}, {
		name:      "expired claims behind a retry of their key leave room for it",
		appliesTo: isOrdered,
		messages:  "a0 a1 a2 a3 a4 a5",
		configure: func(s *record.Subscription) { s.MaxInFlight = 8 },
		test: func(f *ruleFixture) {
			held := slices.Concat(f.responses(consume.ClaimRequest{})...)
			f.release(held[0].Body, consumetest.FailFor(timeout, ""))
			f.Advance(timeout)
			f.want("delivered", f.finishAll(consume.ClaimRequest{MaxMessages: 1}), strings.Join(f.stored, " "))
		},
	}, {
		name:     "a lower max_in_flight leaves no expired claim behind",
		messages: "a0 a1 a2 b0 c0 d0",
		test: func(f *ruleFixture) {
			f.responses(consume.ClaimRequest{})
			f.release("a0", consumetest.FailFor(timeout, ""))
			f.sub.MaxInFlight = 1
			f.Advance(timeout)
			f.want("delivered", len(strings.Fields(f.finishAll(consume.ClaimRequest{}))), len(f.stored))
		},
	}, {
		name:      "claims that back off do not count against max_in_flight",
		messages:  "a0 b0",
		configure: withBackoff,
		test: func(f *ruleFixture) {
			f.claim("a0 b0")
			f.release("b0", consumetest.FailFor(2*timeout, ""))
			f.sub.MaxInFlight = 1
			f.claimAfter(timeout, "a0#2")
			f.claimAfter(timeout, "b0#2")
		},
	}, {
		name:      "the rate limit applies to first deliveries and redeliveries",
		messages:  eightKeys,
		configure: func(s *record.Subscription) { s.RateLimit, s.VisibilityTimeout = perMinute, time.Hour },
		test: func(f *ruleFixture) {
			held := f.claimCount(consume.ClaimRequest{MaxMessages: 2}, 3)
			f.release(bodiesOf(held), consume.ReleaseOptions{Uncounted: true})
			f.Advance(time.Minute - time.Millisecond)
			f.claim("")
			f.Advance(time.Millisecond)
			f.claimCount(consume.ClaimRequest{}, 1)
			f.Advance(10 * time.Minute)
			f.claimCount(consume.ClaimRequest{}, 3)
		},
	}, {
		name:      "the rate limit per key holds back only its key",
		appliesTo: tracksKeys,
		messages:  "a0 b0 a1 a2",
		configure: func(s *record.Subscription) {
			s.RateLimitPerKey, s.VisibilityTimeout = record.RateLimit{Deliveries: 1, Period: time.Minute, Burst: 1}, time.Hour
		},
		test: func(f *ruleFixture) {
			f.claim("a0 b0")
			f.ack("a0")
			f.release("b0", consume.ReleaseOptions{})
			f.Send(f.m, "c0")
			f.claim("c0")
			f.claimAfter(time.Minute, "a1 b0#2")
			f.ack("a1")
			f.claimAfter(time.Minute, "a2")
		},
	}}
}

func wakeRules() []deliveryRule {
	return []deliveryRule{{
		name: "a long poll wakes when a retry is due or a claim expires",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.release("b0", consumetest.FailFor(12345*time.Millisecond, ""))
			f.ack("a0 c0")
			f.longPoll(func() {}, 12345*time.Millisecond, "b0#2")
			f.longPoll(func() {}, timeout-12345*time.Millisecond, "d0#2")
		},
	}, {
		name: "a long poll learns of a release",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.longPoll(func() { f.release("b0", consume.ReleaseOptions{}) }, 0, "b0#2")
			f.longPoll(func() { f.release("d0", consumetest.FailFor(123*time.Millisecond, "")) }, 123*time.Millisecond, "d0#2")
		},
	}, {
		name:      "a long poll wakes when an ack unblocks a key",
		appliesTo: isOrdered,
		messages:  "a0 a1",
		test: func(f *ruleFixture) {
			f.claimWith(consume.ClaimRequest{MaxMessages: 1}, "a0")
			f.longPoll(func() { f.ack("a0") }, 0, "a1")
		},
	}, {
		name:      "a long poll wakes when an ack unblocks a message that was sent later",
		appliesTo: isOrdered,
		messages:  "a0",
		test: func(f *ruleFixture) {
			f.claim("a0")
			f.Advance(time.Second) // a sort never follows the last one at once
			f.Send(f.m, "a1")
			f.longPoll(func() { f.ack("a0") }, 0, "a1")
		},
	}, {
		name: "the forecast is the time of the next delivery",
		test: func(f *ruleFixture) {
			f.wantForecast(0)
			f.claim(fourKeys)
			f.wantForecast(timeout)
			f.release("a0 b0 c0", consumetest.FailFor(2*time.Hour, ""))
			f.release("d0", consumetest.FailFor(time.Second, ""))
			f.wantForecast(time.Second)
			f.claimAfter(time.Second, "d0#2")
			f.release("d0", consumetest.FailFor(time.Hour, ""))
			f.Advance(time.Minute)
			f.wantForecast(59 * time.Minute)
			f.Advance(2 * time.Hour)
			f.wantForecast(0)
			f.finishAll(consume.ClaimRequest{})
			f.wantFinished()
			f.claim("") // records that the leaves are gone
			f.want("the forecast without messages", f.forecast(), queue.Millis(0))
		},
	}, {
		name: "a later retry elsewhere does not postpone the forecast",
		// With ordering, a successor may stay closed until its predecessor is drained, and so has no retries.
		appliesTo: func(l ruleLayout) bool { return !l.predecessor || !l.ordered },
		messages:  "a0",
		test: func(f *ruleFixture) {
			f.claim("a0")
			f.Send(f.m, "b0")
			f.claim("b0")
			f.release("a0", consumetest.FailFor(time.Hour, ""))
			f.release("b0", consumetest.FailFor(2*time.Hour, ""))
			f.Advance(time.Minute)
			f.wantForecast(59 * time.Minute)
			f.Advance(time.Hour)
			f.wantForecast(0)
		},
	}}
}

// holdFourStates leaves a0 in flight for the second time, b0 waiting after a failure, c0 ready, and d0 in an expired claim.
func (f *ruleFixture) holdFourStates() {
	f.t.Helper()
	f.claim(fourKeys)
	f.release("a0", consumetest.FailFor(0, "first"))
	f.claim("a0#2")
	f.extend("a0", time.Hour+timeout)
	f.release("b0", consumetest.FailFor(2*time.Hour+timeout, "second"))
	f.release("c0", consume.ReleaseOptions{Uncounted: true})
	f.Advance(timeout)
}

// These are the entries of the pending list after holdFourStates.
const (
	pendingA = "a0 in_flight #2 1h0m0s first"
	pendingB = "b0 waiting #1 2h0m0s second"
	pendingD = "d0 waiting #1 0s the claim expired"
)

func operatorRules() []deliveryRule {
	return []deliveryRule{{
		name: "the status counts each message in its state",
		test: func(f *ruleFixture) {
			f.wantStatus(4, 0, 0)
			f.holdFourStates()
			f.wantStatus(2, 1, 1)
			f.want("oldest age", f.Status().OldestAge, timeout)
			f.ack("a0")
			f.Advance(2 * time.Hour)
			f.wantStatus(3, 0, 0)
		},
	}, {
		name: "the pending list has the messages in flight and waiting",
		test: func(f *ruleFixture) {
			f.wantPending("")
			f.holdFourStates()
			f.wantPending("", pendingA, pendingB, pendingD)
			f.wantPending(backlog.PendingInFlight, pendingA)
			f.wantPending(backlog.PendingWaiting, pendingB, pendingD)
		},
	}, {
		name: "a split of the first record changes the state of no message",
		test: func(f *ruleFixture) {
			f.holdFourStates()
			f.moved = true
			f.splitAll()
			f.want("in the first record", f.placeOf(f.offsetOf("b0")) == inFirstRecord, false)
			f.wantPending("", pendingA, pendingB, pendingD)
			f.claim("c0 d0#2")
			f.ack("c0 d0")
			f.claimAfter(time.Hour, "a0#3")
			f.ack("a0")
			f.claimAfter(time.Hour, "b0#2")
		},
	}, {
		name: "a message has its own status",
		test: func(f *ruleFixture) {
			states := func() (all []backlog.PendingState) {
				for _, id := range consumetest.MessageIDs(f.seg, 1, 2, 3, 4) {
					m, err := f.MessageStatus("a", id)
					f.Must(err)
					all = append(all, m.State)
				}
				return all
			}
			f.want("before any claim", states(), "[ready ready ready ready]")
			f.holdFourStates()
			f.want("after claims", states(), "[in_flight waiting ready waiting]")
			f.ack("a0 d0")
			f.want("after acks", states(), "[finished waiting ready finished]")
		},
	}, {
		name:      "an operator's release is uncounted, and a retry keeps the count",
		configure: withBackoff,
		test: func(f *ruleFixture) {
			f.holdFourStates()
			f.claim("c0 d0#2")
			f.operate(backlog.ActionRelease, "a0")
			f.wantClaimLost(f.receipts("a0"))
			f.claim("a0#2")
			f.operate(backlog.ActionRetry, "b0")
			f.claim("b0#2")
		},
	}, {
		name: "an operator can skip a message in any state",
		test: func(f *ruleFixture) {
			f.holdFourStates()
			f.operate(backlog.ActionSkip, fourKeys)
			f.wantFinished()
			f.wantDeadLetters()
		},
	}, {
		name: "an operator can dead-letter a message in any state",
		test: func(f *ruleFixture) {
			f.holdFourStates()
			f.operate(backlog.ActionDeadLetter, fourKeys)
			f.wantDeadLetters("a0 #2 first", "b0 #1 second", "c0 #0 operator", "d0 #1 the claim expired")
			f.wantFinished()
		},
	}, {
		name: "an operator can finish a message that was never delivered",
		test: func(f *ruleFixture) {
			f.operate(backlog.ActionSkip, "b0")
			f.operate(backlog.ActionDeadLetter, "d0")
			f.wantDeadLetters("d0 #0 operator")
			f.claim("a0 c0")
		},
	}, {
		name: "an action on all messages omits the ready ones",
		test: func(f *ruleFixture) {
			all := backlog.PendingChange{Action: backlog.ActionSkip, All: true}
			f.WantChange(all, 0)
			f.holdFourStates()
			f.WantChange(all, 3)
			f.claim("c0")
			f.ack("c0")
			f.wantFinished()
		},
	}}
}
