package snsapi_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/system"
)

func TestPublishStoreCalls(t *testing.T) {
	simulate(t, func(f *fixture) {
		f = f.process(func(d *system.Deps) { d.Profile = system.Embedded() })
		topic := f.topic("t")
		for i := range 10 {
			f.subscribe(topic, fmt.Sprint("q", i))
		}
		f.call("Publish", topic, "Message=the first also schedules the compactor")
		f.shared.WantOps("Publish", "append 1, put payload 1", func() { f.call("Publish", topic, "Message=m") })
		f.shared.WantOps("PublishBatch", "append 1, put payload 1", func() { f.call("PublishBatch", topic, batch(10, "Message=m")) })
	})
}

func TestPublishedContentReachesTheQueue(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.dispatch(0)
		topic := f.topic("t")
		f.call("Publish", topic, "Message=before the subscription")
		f.subscribe(topic, "t")
		form := `MessageStructure=json&Message={"default":"other","sqs":"text"}`
		for i := range 10 {
			form += strings.ReplaceAll(fmt.Sprint("&@Name=a", i, "&@Value.DataType=Binary&@Value.BinaryValue=AAE="), "@", fmt.Sprint("MessageAttributes.entry.", i+1, "."))
		}
		f.wantEqual(len(f.call("Publish", "TargetArn="+topicARNs+"t", form).all["SequenceNumber"]), 0)
		got := f.receive("t")
		f.wantEqual(got.text("Body"), "text")
		f.wantEqual(got.all["BinaryValue"], slices.Repeat([]string{"AAE="}, 10))
	})
}

func TestFIFOEnvelopesHaveThePublishedIDs(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.dispatch(0)
		topic := f.topic("t.fifo", "FifoTopic", "true", "ContentBasedDeduplication", "true")
		f.call("SetSubscriptionAttributes", f.subscribe(topic, "q.fifo"), setting("RawMessageDelivery", "false"))
		sent := f.call("PublishBatch", topic, batch(2, "MessageGroupId=g", "Message=b"), batch(1, "Message=a"))
		f.wantEqual(f.call("Publish", topic, "MessageGroupId=h&Message=b").text("MessageId"), sent.all["MessageId"][1])
		bodies := f.receive("q.fifo").all["Body"]
		f.wantEqual(len(bodies), 2)
		for i, body := range bodies {
			var e map[string]string
			f.shared.Must(json.Unmarshal([]byte(body), &e))
			f.wantEqual([]string{e["MessageId"], e["SequenceNumber"], e["TopicArn"]}, []string{sent.all["MessageId"][i], sent.all["SequenceNumber"][i], topicARNs + "t.fifo"})
		}

		f.call("SetTopicAttributes", topic, setting("FifoThroughputScope", "MessageGroup"))
		publish := func(form string) string { return f.call("Publish", topic, form).text("MessageId") }
		f.wantEqual(publish("MessageGroupId=g&Message=b"), sent.all["MessageId"][1])
		f.wantEqual(publish("MessageGroupId=g&Message=c") == publish("MessageGroupId=h&Message=c"), false)
	})
}

func TestEnvelopeDoesNotCountAgainstTheQueuesLimit(t *testing.T) {
	simulate(t, func(f *fixture) {
		const limit = 1024
		f.dispatch(0)
		// A FIFO topic's envelopes are not signed, so the test needs no key.
		topic := f.topic("t.fifo", "FifoTopic", "true", "ContentBasedDeduplication", "true")
		for _, name := range []string{"q", "dead"} {
			r := formRequest("CreateQueue", "QueueName="+name, fmt.Sprint("Attribute.1.Name=MaximumMessageSize&Attribute.1.Value=", limit))
			f.wantEqual(f.serve(r).Code, 200)
		}
		f.call("Subscribe", topic, toQueue("q"))
		f.call("Subscribe", topic, toQueue("missing"), attributes("RedrivePolicy", redriveTo("dead")))
		largest := strings.Repeat(`"`, limit)
		f.call("Publish", topic, "MessageGroupId=g&Message="+largest+"x")
		f.call("Publish", topic, "MessageGroupId=g&Message="+largest)
		for _, name := range []string{"q", "dead"} {
			bodies := f.receive(name).all["Body"]
			if len(bodies) != 1 {
				f.Fatalf("%s has %d messages, want only the one that fits", name, len(bodies))
			}
			var envelope struct{ Message string }
			f.shared.Must(json.Unmarshal([]byte(bodies[0]), &envelope))
			f.wantEqual(envelope.Message, largest)
		}
	})
}
