package provider_test

import (
	"fmt"
	"slices"
	"testing"
)

// The CDK declares the triggers of a stack's functions in a second resource. Earlier versions had them in the first.
func TestTriggersMoveToTheirOwnResource(t *testing.T) {
	const (
		together = `{topics: {orders: {subscriptions: {billing: {fair: true, trigger: {function: bill}}}}},
			job-queues: {videos: {trigger: {function: encode}}}}`
		topics   = `{topics: {orders: {subscriptions: {billing: {fair: true}}}}, job-queues: {videos: {}}}`
		triggers = `{topics: {orders: {existing: true, subscriptions: {billing: {trigger: {function: bill}}}}},
			job-queues: {videos: {existing: true, trigger: {function: encode}}}}`
	)
	for _, deleteData := range []bool{false, true} {
		t.Run(fmt.Sprint("DeleteData=", deleteData), func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				var flags []string
				if deleteData {
					flags = []string{"DeleteData"}
				}
				s := d.stack("Shop")
				s.begin(template{"A": declaring(together, flags...)}).succeed()
				d.send("orders")
				whole := d.inventory()
				contains(t, whole, "orders/billing!", "videos/workers!")
				wantMessage := func() {
					t.Helper()
					sub, err := d.GetSubscription(t.Context(), "orders", "billing")
					d.must(err)
					if sub.Status.Ready != 1 {
						t.Errorf("the subscription has %d messages, want 1", sub.Status.Ready)
					}
				}

				apart := template{"A": declaring(topics, flags...), "B": declaring(triggers, flags...)}
				inReverse := func(a *attempt) *attempt {
					d.has(whole)
					s.order = slices.Reverse
					return a
				}
				inReverse(s.begin(apart)).rollBack()
				d.has(whole)
				wantMessage()
				s.order = slices.Sort
				inReverse(s.begin(apart)).succeed()
				d.has(whole)
				wantMessage()

				s.begin(template{}).succeed()
				if deleteData {
					d.has("")
				} else {
					d.has("orders orders/billing videos videos.dead videos.done videos.results videos/workers")
				}
			})
		})
	}
}
