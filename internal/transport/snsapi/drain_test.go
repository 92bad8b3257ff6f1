package snsapi_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
)

func TestRemovalWaitsForAQueueWhoseLastMessageWasRejected(t *testing.T) {
	for _, deadLetterQueue := range []string{"dead", "missing"} {
		simulate(t, func(f *fixture) {
			topic := f.topic("t")
			f.serve(formRequest("CreateQueue", "QueueName=dead"))
			f.call("Subscribe", topic, toQueue("q"), attributes("RawMessageDelivery", "true", "RedrivePolicy", redriveTo(deadLetterQueue)))
			f.call("Publish", topic, "Message=rejected")
			event := trigger.Event{TopicID: f.Topic("t.sns").ID(), Topic: "t.sns", Subscription: snsapi.SubscriptionName("sqs", queueARNs+"q")}
			f.shared.Must(f.Triggers.Dispatch(f.Context(), event))
			f.serve(formRequest("CreateQueue", "QueueName=q"))
			f.call("Publish", topic, "Message=deliverable")
			f.wantError("503 ServiceUnavailable", "DeleteTopic", topic)
		})
	}
}
