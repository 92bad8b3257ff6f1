package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ServeDeliveries makes a handler from New respond at path as if a claim of orders/billing had returned the given
// deliveries. Tests use it for what a healthy system does not produce on demand, such as damaged messages.
func ServeDeliveries(handler http.Handler, path string, deliveries func() []logview.Delivery) {
	s := handler.(*server)
	s.mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
		r.Pattern = pathTopic + "/subscriptions/{subscription}/claims"
		c := &requestContext{Request: r, w: w.(*responseWriter), topic: "orders", subscription: "billing"}
		if err := s.sendClaimed(c, &consume.Claimed{Deliveries: deliveries()}, new(receiptList)); err != nil {
			s.fail(w, r, err)
		}
	})
}

// The conversions of states that only background tasks or failures bring about.
var (
	Dropped              = dropped
	EventOf              = eventOf
	SegmentOf            = segmentOf
	SubscriptionStatusOf = subscriptionStatusOf
)

func GroupOf(st *readers.Status) wire.ReaderGroup { return groupOf(anyRequest(), st) }
func RedriveOf(r *record.Redrive) wire.Redrive    { return redriveOf(anyRequest(), r) }
func ScheduleOf(s *record.Schedule) wire.Schedule { return scheduleOf(anyRequest(), s) }
func TriggerOf(t trigger.Trigger) wire.Trigger    { return triggerOf(anyRequest(), t) }

func anyRequest() *requestContext {
	return &requestContext{Request: new(http.Request), w: new(responseWriter), topic: "orders", group: "index"}
}

// AuditOf returns the policy of a route.
func AuditOf(operation string) Audit { return endpoints()[operation].audit }
