package snsapi_test

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestSubscriptionAttributes(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic := f.topic("t")
		sub := f.subscribe(topic, "q", "FilterPolicy", `{"a": ["b"]}`, "RedrivePolicy", redriveTo("dead"))
		f.wantEqual(f.subscribe(topic, "q", "FilterPolicy", `{"a":["b"]}`), sub)
		get := func() map[string]string { return f.call("GetSubscriptionAttributes", sub).attributes() }
		f.wantEqual(get()["FilterPolicyScope"], "MessageAttributes")
		f.call("SetSubscriptionAttributes", sub, setting("FilterPolicy", "{}"))
		f.call("SetSubscriptionAttributes", sub, "AttributeName=RedrivePolicy")
		f.wantEqual(slices.Sorted(maps.Keys(get())), strings.Fields(
			"ConfirmationWasAuthenticated Endpoint Owner PendingConfirmation Protocol RawMessageDelivery SubscriptionArn SubscriptionPrincipal TopicArn"))

		large := `{"a":["b"]}` + strings.Repeat(" ", 200<<10)
		f.subscribe(topic, "large", "FilterPolicy", large)
		f.wantError("403 FilterPolicyLimitExceeded", "SetSubscriptionAttributes", sub, setting("FilterPolicy", large))
		f.call("Unsubscribe", sub)
		f.call("Unsubscribe", sub)
		f.wantError("404 NotFound: Subscription does not exist", "GetSubscriptionAttributes", sub)
	})
}

func TestAPublisherWithACachedTopicWakesANewSubscriber(t *testing.T) {
	simulate(t, func(f *fixture) {
		shared := func(d *system.Deps) { d.Profile = system.AWSProcess() }
		publisher := f.process(shared)
		publisher.dispatch(0)
		topic := publisher.topic("t")
		f.process(shared).subscribe(topic, "q")
		publisher.call("Publish", topic, "Message=m")
		f.wantEqual(f.receive("q").text("Body"), "m")
	})
}

func TestChangesWaitForAcceptedMessages(t *testing.T) {
	for _, action := range []string{"Unsubscribe", "DeleteTopic", "SetSubscriptionAttributes"} {
		t.Run(action, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				topic := f.topic("t")
				sub := f.subscribe(topic, "q")
				f.call("Publish", topic, "Message=accepted")
				f = f.process() // the wake event is lost
				f.dispatch(time.Second)
				r := f.call(action, topic, sub, setting("FilterPolicy", `{"a":["b"]}`))
				f.wantEqual(r.Header().Get(wire.HeaderWarning), "")
				f.try("Publish", topic, "Message=later")
				f.wantEqual(f.receive("q").text("Body"), "accepted")
			})
		})
	}
}

func TestUndeliveredMessagesAreNotDiscardedSilently(t *testing.T) {
	simulate(t, func(f *fixture) {
		var log strings.Builder
		f.api.Logger = slog.New(slog.NewTextHandler(&log, nil))
		topic := f.topic("t")
		sub := f.subscribe(topic, "q")
		f.call("PublishBatch", topic, batch(3, "Message=m"))
		start := time.Now()
		f.wantError("503 ServiceUnavailable", "Unsubscribe", sub)
		f.wantError("503 ServiceUnavailable", "DeleteTopic", topic)
		f.wantEqual(time.Since(start), 10*time.Second)
		f.shared.Must(f.Topics.Pause(f.Context(), "t.sns", true))
		f.wantEqual(f.call("Unsubscribe", sub).Header().Get(wire.HeaderWarning), "discarding undelivered messages with their subscription: 3")
		f.wantEqual(strings.Count(log.String(), "messages=3"), 1)
	})
}

// interrupted runs another request just before the first transaction.
type interrupted struct {
	meta.Store
	other func()
}

func (s interrupted) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.other()
	return s.Store.Transact(ctx, ops)
}

func TestConcurrentCreationsAgree(t *testing.T) {
	simulate(t, func(f *fixture) {
		losingTo := func(other func()) *fixture {
			return f.process(testsys.WithMeta(interrupted{f.shared.Meta, sync.OnceFunc(other)}))
		}
		topic := losingTo(func() { f.topic("t") }).topic("t")
		losingTo(func() { f.topic("u") }).wantError(badParameter+"Attributes Reason: Topic already", "CreateTopic", "Name=u", attributes("DisplayName", "x"))
		losingTo(func() { f.subscribe(topic, "q") }).call("Subscribe", topic, "Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:123456789012:q")
		losingTo(func() { f.subscribe(topic, "r") }).wantError(badParameter+"Attributes Reason: Subscription already",
			"Subscribe", topic, toQueue("r"), attributes("RawMessageDelivery", "false"))
		f.wantEqual(len(f.Topic("t.sns").Subscriptions), 2)
	})
}

func TestRequestsCanBeRetriedAfterAnyStoreFailure(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(f *fixture) {
			f.dispatch(0)
			f.serve(formRequest("CreateQueue", "QueueName=q"))
			first, topic := f.process(testsys.WithFaults(plan)), "TopicArn="+topicARNs+"t"
			do := func(action string, parameters ...string) response {
				r := first.try(action, parameters...)
				if r.Code == http.StatusOK {
					return r
				}
				if r.Code < 500 && r.text("Code") != "Throttling" {
					f.Errorf("SDKs do not retry %s", r.Body)
				}
				return f.call(action, parameters...)
			}
			do("CreateTopic", "Name=t", attributes("DisplayName", "x"))
			sub := "SubscriptionArn=" + do("Subscribe", topic, toQueue("q")).text("SubscriptionArn")
			do("SetSubscriptionAttributes", sub, setting("RawMessageDelivery", "true"))
			time.Sleep(3 * time.Second) // the embedded profile does not wait for the caches of other processes
			f.call("Publish", f.topic("t", "DisplayName", "x"), "Message=once")
			f.wantEqual(f.receive("q").text("Body"), "once")
			do("Unsubscribe", sub)
			f.wantEqual(len(f.Topic("t.sns").Subscriptions), 0)
			do("DeleteTopic", topic)
			f.topic("t", "DisplayName", "another topic")
		})
	})
}

func TestMaxConcurrency(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic := f.topic("t")
		sub := f.subscribe(topic, "q", "MaxConcurrency", "2")
		get := func() string { return f.call("GetSubscriptionAttributes", sub).attributes()["MaxConcurrency"] }
		f.wantEqual(get(), "2")
		for _, value := range []string{"0", "1001", "many"} {
			f.wantError(badParameter+"MaxConcurrency: must be", "SetSubscriptionAttributes", sub, setting("MaxConcurrency", value))
		}
		f.call("Publish", topic, "Message=waiting")
		f.wantEqual(f.call("SetSubscriptionAttributes", sub, setting("MaxConcurrency", "")).Header().Get(wire.HeaderWarning), "")
		f.wantEqual(get(), "")
	})
}

func TestSubscribeFunction(t *testing.T) {
	const to = "Protocol=lambda&Endpoint=" + functionARNs
	simulate(t, func(f *fixture) {
		admin := f.withKey(rest.RightAdmin)
		topic := admin.topic("a-t")
		admin.wantError("403 AuthorizationError", "Subscribe", topic, to+"other")
		f.wantError(badParameter+"Lambda endpoint ARN", "Subscribe", topic, "Protocol=lambda&Endpoint=allowed")
		f.wantError(badParameter+"Invalid protocol type", "Subscribe", f.topic("t.fifo", "FifoTopic", "true"), to+"allowed")

		sub := "SubscriptionArn=" + admin.call("Subscribe", topic, to+"allowed").text("SubscriptionArn")
		f.wantError(badParameter+"Delivery protocol [lambda] does not", "SetSubscriptionAttributes", sub, setting("RawMessageDelivery", "true"))
		got := f.withKey(rest.RightMonitor).call("GetSubscriptionAttributes", sub).attributes()
		f.wantEqual([]string{got["Endpoint"], got["PendingConfirmation"], got["EffectiveDeliveryPolicy"]}, []string{functionARNs + "allowed", "false", ""})

		foreign := "SubscriptionArn=" + f.call("Subscribe", topic, to+"other").text("SubscriptionArn")
		admin.wantError("403 AuthorizationError", "SetSubscriptionAttributes", foreign, setting("FilterPolicy", policyOf(20)))
		f.call("Publish", topic, "Message=waiting")
		f.wantError("503 ServiceUnavailable", "Unsubscribe", sub)
	})
}
