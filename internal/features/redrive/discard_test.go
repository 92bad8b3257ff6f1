package redrive_test

import (
	"bytes"
	"encoding/json"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestDiscardCost(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.Subscribe("dead", "look", topics.SubscriptionConfig{})
		f.Subscribe("dead", "other", topics.SubscriptionConfig{})
		f.deadLetter(message("a"), message("b"))
		f.Restart()
		calls := f.Count(func() {
			f.redrive(record.RedriveConfig{Subscription: "look", Discard: true}, "done, moved 2, skipped 0")
		})
		teststore.WantOps(f.T, "discard", calls, "delete redrive request 1, get 2, get head 2, get name 1, get redrive 2, put redrive 3, "+
			"put redrive request 1, query redrive request 2, query topic 3, take 1, transact 3")
		f.wantMessages("dead", "look")
		f.wantMessages("dead", "other", "a", "b")
		f.wantMessages("orders", "worker")
	})
}

func TestDiscardTakesOtherMessagesOnlyByID(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.Send("dead", message("direct"))
		f.redrive(record.RedriveConfig{Discard: true}, "done, moved 0, skipped 1: the message is not a dead letter")
		f.redrive(record.RedriveConfig{Discard: true, Filter: byID(f.id(0)).Filter}, "done, moved 1, skipped 0")
		f.wantMessages("dead", "redrive")
	})
}

func TestDiscardCountsEachMessageOnceAfterAFault(t *testing.T) {
	for _, kind := range []fault.Fault{fault.FailBefore, fault.FailAfter} {
		for nth := 1; nth <= 3; nth++ {
			withDeadLetterTopic(t, func(f *fixture) {
				f.Subscribe("dead", "look", topics.SubscriptionConfig{Ordering: record.OrderingKey})
				f.deadLetter(message("trial 1"), message("real"), message("trial 2"))
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put redrive", Nth: 1 + nth, Fault: kind}) // the first is Start's
				f.Restart(testsys.WithFaults(plan))
				f.redrive(record.RedriveConfig{Discard: true, Rate: 1, Filter: record.RedriveFilter{Search: "trial"}}, "done, moved 2, skipped 0")
				f.wantMessages("dead", "look", "real")
				f.wantMessages("orders", "worker")
				if len(plan.Fired()) != 1 {
					f.T.Errorf("the fault was not injected:\n%s", plan.Trace())
				}
			})
		}
	}
}

func TestSearchCostOfSmallBodies(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.deadLetter(message("a"), message("b"), message("c"))
		f.Restart()
		calls := f.Count(func() {
			_, _, err := f.Redrive.Reasons(f.T.Context(), redrive.Listing{Topic: "dead", Search: "needle"})
			f.Must(err)
		})
		teststore.WantOps(f.T, "search", calls, "get head 1, get name 1, get payload 1, query topic 1")
	})
}

func TestSearchOfLargeBodiesContinuesAndReportsFailedReads(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		messages := make([]produce.Message, 200)
		for i := range messages {
			messages[i].Body = append(bytes.Repeat([]byte("x"), 15_000), "needle"...)
		}
		f.Send("dead", messages...)
		f.Restart()
		l := redrive.Listing{Topic: "dead", Search: "needle"}
		first, page, err := f.Redrive.Reasons(f.T.Context(), l)
		f.Must(err)
		l.Cursor = page.Next
		rest, page, err := f.Redrive.Reasons(f.T.Context(), l)
		f.Must(err)
		if first[0].Messages != 128 || rest[0].Messages != 72 || page.Next != "" {
			f.T.Errorf("got %v, %v and the cursor %q, want 128 and 72 messages", first, rest, page.Next)
		}
		f.Restart(testsys.WithFaults(fault.NewPlan(fault.Options{}, fault.Rule{Op: "get object", Nth: 2, Fault: fault.FailBefore})))
		if groups, _, err := f.Redrive.Reasons(f.T.Context(), l); err == nil {
			f.T.Errorf("got %v although a body could not be read, want an error", groups)
		}
	})
}

// Older programs reject unknown fields. They must accept a plain redrive, and must not run a discard or a selection as one.
func TestDiscardAndSelectorsAreStoredOnlyIfUsed(t *testing.T) {
	for want, cfg := range map[string]record.RedriveConfig{
		`{"subscription":"","filter":{}}`:                           {},
		`{"subscription":"","filter":{},"discard":true}`:            {Discard: true},
		`{"subscription":"","filter":{"pattern":"p","search":"s"}}`: {Filter: record.RedriveFilter{Pattern: "p", Search: "s"}},
	} {
		if got, err := json.Marshal(cfg); string(got) != want {
			t.Errorf("got %s and error %v, want %s", got, err, want)
		}
	}
}

func TestSearchFindsAnSQSMessageID(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		delayed := message("delayed")
		delayed.Headers[sqsmsg.HeaderDelayed] = sqsmsg.DelayedMark(0, "token")
		f.Send("orders", message("a"), delayed, message("b"))
		f.Advance(time.Second)
		claimed := f.Claim("orders", "worker", 3)
		f.Must(f.Consume.Release(f.T.Context(), "orders", "worker", testsys.Receipts(claimed), consume.ReleaseOptions{DeadLetter: true}))
		for m, err := range framing.FromDelivery(&claimed.Deliveries[0]).Messages() {
			f.Must(err)
			id := sqsmsg.IdentityOf(m.ID, m.Created, m.Headers).AppendMessageID(nil)
			f.redrive(record.RedriveConfig{Filter: record.RedriveFilter{Search: string(id)}}, "done, moved 1,")
			f.wantMessages("orders", "worker", string(m.Body))
		}
		f.wantMessages("dead", "redrive")
	})
}
