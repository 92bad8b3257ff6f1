package background_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestStoreCallsOfSixtyWaitingRetries(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const triggers, settling, measured = 60, 5 * time.Minute, 50 * time.Minute
		fleet := startFleet(t, 1, true)
		defer stopAll(fleet)
		p, ctx := fleet[0], t.Context()
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		p.createQueues(t, triggers)
		for i := range triggers {
			_, _, err := p.Triggers.Put(ctx, queueName(i), "sub", trigger.Config{Function: "f"})
			must(nil, err)
		}
		time.Sleep(settling)
		idle := p.callsOf(func() { time.Sleep(measured) })

		for i := range triggers {
			p.send(t, queueName(i))
			got, err := p.Consume.Claim(ctx, consume.ClaimRequest{Topic: queueName(i), Subscription: "sub"})
			must(nil, err)
			must(p.Consume.Release(ctx, queueName(i), "sub", testsys.Receipts(got), consume.ReleaseOptions{HasDelay: true, Delay: time.Hour}))
		}
		p.Triggers.Waker.Dequeue()
		time.Sleep(settling)
		waiting := p.callsOf(func() { time.Sleep(measured) })
		// Most of these are the monitor's checks, which any topic with an unfinished message gets.
		if added := float64(waiting.Calls()-idle.Calls()) / measured.Seconds(); added > 2.5 {
			t.Errorf("the retries add %.1f calls a second, want at most 2.5:\n%v", added, waiting)
		}
		if events := p.Triggers.Waker.Dequeue(); len(events) > 0 {
			t.Errorf("%d triggers were woken", len(events))
		}
	})
}
