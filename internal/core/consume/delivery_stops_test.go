package consume_test

import (
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the rules of delivery_rules_test.go by which only a message's own failure makes it a dead letter.

func oneDelivery(s *record.Subscription) { s.MaxDeliveries = 1 }

func (f *ruleFixture) excuse(bodies string, excuse record.Excuse) {
	f.t.Helper()
	errs, err := f.service().ExtendWithExcuse(f.t.Context(), "a", "sub", f.receipts(bodies), timeout, excuse)
	f.WantNoErrors("excuse", errs, err)
}

func stopRules() []deliveryRule {
	return []deliveryRule{{
		name:      "an expiry after a stop does not count, unlike the others of its claim and the next one",
		configure: oneDelivery,
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.excuse("a0 c0", record.ExcuseStopped)
			f.extend(fourKeys, timeout)
			f.claimAfter(timeout, "a0 c0")
			f.wantDeadLetters("b0 #1 max_deliveries", "d0 #1 max_deliveries")
			f.ack("a0")
			f.claimAfter(timeout, "")
			f.wantDeadLetters("b0 #1 max_deliveries", "c0 #1 max_deliveries", "d0 #1 max_deliveries")
			f.wantFinished()
		},
	}, {
		name: "one claim can expire with and without an excuse",
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.excuse("b0 d0", record.ExcuseStopped)
			f.claimAfter(timeout, "a0#2 b0 c0#2 d0")
			f.ack(fourKeys)
			f.wantFinished()
		},
	}, {
		name:      "a failure or timeout during a stop counts, and an ack succeeds",
		configure: oneDelivery,
		test: func(f *ruleFixture) {
			f.claim(fourKeys)
			f.excuse(fourKeys, record.ExcuseStopped)
			f.release("a0", consume.ReleaseOptions{Reason: "failed"})
			f.excuse("b0", 0)
			f.ack("c0")
			f.claimAfter(timeout, "d0")
			f.wantDeadLetters("a0 #1 failed", "b0 #1 max_deliveries")
		},
	}, {
		name:      "an expiry after a stop has no backoff, and keeps the last failure",
		messages:  "a0",
		configure: func(s *record.Subscription) { s.MaxDeliveries, s.Backoff = 3, []time.Duration{time.Hour} },
		test: func(f *ruleFixture) {
			f.claim("a0")
			f.release("a0", consume.ReleaseOptions{Reason: "failed", HasDelay: true})
			f.claim("a0#2")
			f.excuse("a0", record.ExcuseStopped)
			f.claimAfter(timeout, "a0#2")
			f.release("a0", consume.ReleaseOptions{Reason: queue.ReasonInterrupted, Uncounted: true, HasDelay: true})
			f.claim("a0#2")
			f.excuse("a0", record.ExcuseStopped)
			f.Advance(timeout)
			f.wantPending(backlog.PendingWaiting, "a0 waiting #1 0s interrupted by a stop (3 times); before that: failed")
			f.claim("a0#2")
			f.release("a0", consume.ReleaseOptions{})
			f.wantPending(backlog.PendingWaiting, "a0 waiting #2 1h0m0s failed")
		},
	}, {
		name:      "a message that must run alone still does after a stop",
		messages:  "a0",
		configure: twoDeliveries,
		test: func(f *ruleFixture) {
			f.claim("a0")
			f.claimAfter(timeout, "a0#2")
			f.excuse("a0", record.ExcuseStopped)
			f.Advance(timeout)
			claimed, got, err := f.request(consume.ClaimRequest{})
			f.Must(err)
			f.wantMessages(got, "a0#2")
			f.want("run alone", claimed.Deliveries[0].RunAlone, true)
		},
	}}
}

// claimWithSlots claims all available messages for a worker with the given free slots. It fails if a last attempt could not start at once.
func (f *ruleFixture) claimWithSlots(slots int, want string) {
	f.t.Helper()
	responses := f.responses(consume.ClaimRequest{FreeSlots: &slots})
	for _, got := range responses {
		hasLast, keys := false, make(map[byte]bool)
		for _, m := range got {
			hasLast, keys[m.Body[0]] = hasLast || f.sub.Exhausted(m.Attempt), true
		}
		if hasLast && (len(got) > slots || f.layout.ordered && len(keys) < len(got)) {
			f.t.Fatalf("%d free slots got a last attempt among %v", slots, got)
		}
	}
	f.wantMessages(slices.Concat(responses...), want)
}

func lastAttemptRules() []deliveryRule {
	return []deliveryRule{{
		name:      "with one delivery, nothing is claimed ahead",
		configure: oneDelivery,
		test: func(f *ruleFixture) {
			began := time.Now()
			claimed, got, err := f.request(consume.ClaimRequest{FreeSlots: new(0), Wait: time.Second})
			f.Must(err)
			f.want("messages, needs slots, more, wait", []any{len(got), claimed.NeedsSlots, claimed.More, time.Since(began)}, "[0 true false 0s]")
			f.claimWithSlots(3, fourKeys)
			claimed, _, err = f.request(consume.ClaimRequest{FreeSlots: new(0)})
			f.Must(err)
			f.want("needs slots without messages", claimed.NeedsSlots, false)
		},
	}, {
		name:      "a last attempt does not wait behind its key",
		appliesTo: isOrdered,
		messages:  "a0 a1 a2 b0",
		configure: oneDelivery,
		test: func(f *ruleFixture) {
			f.claimWithSlots(4, "a0 b0")
			f.ack("a0")
			f.claimWithSlots(4, "a1")
		},
	}, {
		name:      "only responses with a last attempt are limited to the free slots",
		appliesTo: holdsLargeClaims,
		configure: twoDeliveries,
		test: func(f *ruleFixture) {
			f.claimWithSlots(0, fourKeys)
			f.release("b0 c0", consume.ReleaseOptions{})
			f.release("a0 d0", consume.ReleaseOptions{Uncounted: true})
			f.claimWithSlots(1, strings.NewReplacer("b0", "b0#2", "c0", "c0#2").Replace(fourKeys))
		},
	}}
}
