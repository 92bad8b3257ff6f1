package rest_test

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// TestChangesAtEachFault: a change that is answered with an error by which nothing was changed has changed nothing,
// whichever store call failed; those count, too, that only read what the answer is to tell.
func TestChangesAtEachFault(t *testing.T) {
	const topic, sub = "/v1/topics/orders", "/v1/topics/orders/subscriptions/billing"
	made := [][3]string{{"PUT", topic, `{"default_delay":1}`}, {"POST", topic + "/messages", `{"messages":[{"body":"x","delay":0}]}`}}
	subscribed := slices.Concat(made, [][3]string{{"PUT", sub, `{}`}})
	for name, c := range map[string]struct {
		before [][3]string
		call   [3]string
	}{
		"create topic":        {nil, made[0]},
		"update topic":        {made, [3]string{"PATCH", topic, `{"default_ttl":60}`}},
		"create subscription": {made, [3]string{"PUT", sub, `{}`}},
		"update subscription": {subscribed, [3]string{"PATCH", sub, `{"max_in_flight":7}`}},
		"seek":                {subscribed, [3]string{"POST", sub + "/seek", `{"to":"latest"}`}},
		"delete subscription": {subscribed, [3]string{"DELETE", sub, ""}},
		"delete topic":        {subscribed, [3]string{"DELETE", topic, ""}},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				began := time.Now()
				clock := func() time.Time { return began }
				store := memmeta.New(t)
				for _, b := range c.before {
					newSystemOn(t, store, clock).ok(t, nil, b[0], b[1], b[2])
				}
				// What another process finds.
				look := func() string {
					other := newSystemOn(t, store, clock)
					return string(other.do(t, http.MethodGet, topic, "").body) + string(other.do(t, http.MethodGet, sub, "").body)
				}
				was := look()
				got := newSystemOn(t, fault.Meta(store, plan), clock).do(t, c.call[0], c.call[1], c.call[2])
				plan.Release()
				is := look()
				switch code := got.fault().Code; code {
				case queue.CodeOutcomeUnknown, queue.CodeCanceled:
				case "":
					if is == was {
						t.Errorf("answered %d, and nothing was changed: %s", got.StatusCode, is)
					}
				default:
					if is != was {
						t.Errorf("answered %s, and this was changed: %s\nto %s", strings.TrimSpace(string(got.body)), was, is)
					}
				}
			}, append(fault.DefaultFaults(), fault.Throttle, fault.Late)...)
		})
	}
}

// deserted finds no subscription: others have deleted it since.
type deserted struct{ rest.Reading }

func (deserted) Status(context.Context, string, string) (consume.Status, error) {
	return consume.Status{}, &queue.Error{Op: "test", Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound}
}

// TestChangeOfWhatIsGone: whoever has made or changed a subscription is told so, though others delete it before its
// messages are counted.
func TestChangeOfWhatIsGone(t *testing.T) {
	a := newAPI(func(d *rest.Deps) { d.Reading = deserted{d.Reading} })
	const sub = "/v1/topics/orders/subscriptions/billing"
	for _, c := range []struct {
		method, path, body string
		status             int
	}{
		{"PUT", sub, `{}`, http.StatusCreated},
		{"PATCH", sub, `{"max_in_flight":7}`, http.StatusOK},
		{"POST", sub + "/seek", `{"to":"latest"}`, http.StatusOK},
		{"GET", sub, "", http.StatusNotFound},
	} {
		if got := a.do(t, c.method, c.path, c.body); got.StatusCode != c.status {
			t.Errorf("%s %s: %d %s", c.method, c.path, got.StatusCode, got.body)
		}
	}
}
