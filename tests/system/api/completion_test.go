package api

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const backfillSubscription = "/v1/topics/shop-jobs/subscriptions/work"

// runCompletionCase runs a test in which shop-jobs has three jobs, and a subscription that announces its end in shop-done. No leader runs.
func runCompletionCase(t *testing.T, name string, test func(*accessFixture)) {
	runAccessCase(t, name, func(fx *accessFixture) {
		for _, topic := range []string{"shop-jobs", "shop-done", "shop-dead", "shop-copies"} {
			fx.tenant.must("PUT /v1/topics/%s {}", topic)
		}
		fx.tenant.must("PUT " + backfillSubscription + ` {"ordering":"key","completion_topic":"shop-done","dead_letter_topic":"shop-dead","max_deliveries":1}`)
		fx.tenant.must(`POST /v1/topics/shop-jobs/messages {"messages":[{"key":"a","body":"a"},{"key":"b","body":"b"},{"key":"c","body":"c"}]}`)
		test(fx)
		fx.Audit()
	})
}

func (c caller) backfillStatus() *wire.SubscriptionStatus {
	return decode[wire.Subscription](c.fx.T, c.must("GET "+backfillSubscription)).Status
}

// wantAnnouncement checks the completion topic before it reads the status, which would make the announcement itself.
func (fx *accessFixture) wantAnnouncement(want wire.Totals) {
	fx.T.Helper()
	bodies := fx.bodiesIn("shop-done")
	if len(bodies) != 1 {
		fx.T.Fatalf("got the announcements %q, want one", bodies)
	}
	got, st := decode[wire.Completion](fx.T, bodies[0]), fx.monitor.backfillStatus()
	if got.Totals != want || got.Jobs != 3 || got.Round != 1 || st.Completion == nil || *st.Completion != got || *st.Totals != want {
		fx.T.Errorf("got the announcement %+v, and in the status %+v and %+v; want the totals %+v", got, st.Completion, st.Totals, want)
	}
}

func (fx *accessFixture) ackBackfill() {
	type claimed struct{ Messages []struct{ Receipt string } }
	var receipts []string
	for _, m := range decode[claimed](fx.T, fx.tenant.must("POST "+backfillSubscription+`/claims {"max_messages":3}`)).Messages {
		receipts = append(receipts, fmt.Sprintf("%q", m.Receipt))
	}
	fx.tenant.must("POST "+backfillSubscription+`/ack {"receipts":[%s]}`, strings.Join(receipts, ","))
}

func TestCompletion(t *testing.T) {
	const seal = "POST /v1/topics/shop-jobs/seal {}"
	runCompletionCase(t, "the seal of a finished topic announces", func(fx *accessFixture) {
		fx.ackBackfill()
		if st := fx.monitor.backfillStatus(); st.Totals == nil || *st.Totals != (wire.Totals{Succeeded: 3}) || st.Completion != nil {
			fx.T.Errorf("before the seal, got %+v and %+v", st.Totals, st.Completion)
		}
		fx.tenant.must(seal)
		fx.wantAnnouncement(wire.Totals{Succeeded: 3})
	})
	runCompletionCase(t, "the first status with the end has the announcement", func(fx *accessFixture) {
		fx.tenant.must(seal)
		fx.ackBackfill()
		if st := fx.monitor.backfillStatus(); !st.End || st.Completion == nil {
			fx.T.Errorf("got end %t and the completion %+v", st.End, st.Completion)
		}
		fx.wantAnnouncement(wire.Totals{Succeeded: 3})
	})
	runCompletionCase(t, "a backlog limit does not refuse it", func(fx *accessFixture) {
		fx.operator.must(`PUT /v1/topics/shop-done/subscriptions/idle {}`)
		fx.operator.must(`PATCH /v1/topics/shop-done {"max_backlog_bytes":1048576}`)
		filler := fmt.Sprintf(`POST /v1/topics/shop-done/messages {"messages":[{"body":%q}]}`, strings.Repeat("x", 200_000))
		sent := 0
		for ; sent < 20 && fx.operator.do("%s", filler).succeeded(); sent++ {
			fx.Advance(time.Minute)
		}
		if sent == 20 {
			fx.T.Fatal("the completion topic is not full")
		}
		fx.ackBackfill()
		fx.tenant.must(seal)
		if got := fx.Status("shop-done").Messages; got != uint64(sent+1) {
			fx.T.Errorf("got %d messages, want %d and the announcement", got, sent)
		}
	})
	for name, c := range map[string]struct {
		trigger string
		failure error
		want    wire.Totals
	}{
		"a webhook":         {trigger: `{"webhook":{"url":"https://example.test/"}}`, want: wire.Totals{Succeeded: 3}},
		"a failing webhook": {`{"webhook":{"url":"https://example.test/"}}`, errors.New("failed"), wire.Totals{DeadLettered: 3}},
		"a forward":         {trigger: `{"forward":{"topic":"shop-copies"}}`, want: wire.Totals{Succeeded: 3}},
	} {
		runCompletionCase(t, "the dispatcher of "+name+" announces", func(fx *accessFixture) {
			fx.failDeliveries(c.failure)
			fx.tenant.must(seal)
			fx.operator.must("PUT "+backfillSubscription+"/trigger %s", c.trigger)
			fx.wantAnnouncement(c.want)
		})
	}
	runCompletionCase(t, "a forward counts its dead letters", func(fx *accessFixture) {
		fx.link("shop-current", "shop-copies")
		fx.operator.must("PUT " + backfillSubscription + `/trigger {"forward":{"topic":"shop-current"},"max_hops":2}`)
		fx.Advance(time.Minute)
		fx.link("shop-current", "shop-jobs")
		fx.sendBodies("shop-jobs", "d")
		fx.wantBodies("shop-dead", "d")
		if got, want := *fx.monitor.backfillStatus().Totals, (wire.Totals{Succeeded: 5, DeadLettered: 1}); got != want {
			fx.T.Errorf("got the totals %+v, want %+v", got, want)
		}
	})
}
