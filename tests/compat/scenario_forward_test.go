package compat

import (
	"encoding/xml"
	"fmt"
	"net/url"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// forwards stores a forward that has passed one message on. A later version must forward the next, and omit a duplicate.
func (s *scenario) forwards() {
	const source, destination = " /v1/topics/forwarding", " /v1/topics/forwarded"
	const sub = source + "/subscriptions/copy"
	s.do("PUT"+source, "")
	s.do("PUT"+destination, `{"dedup_window":604800}`)
	s.do("PUT"+destination+"/subscriptions/read", `{"ordering":"key"}`)
	s.do("PUT"+sub, `{"ordering":"key"}`)
	s.do("PUT"+sub+"/trigger", `{"forward":{"topic":"forwarded"}}`)
	s.do("POST"+source+"/messages?copies=true", `{"messages":[{"key":"a","body":"first","headers":{"a":"b"},"dedup_id":"1"}]}`)
	s.dispatch(s.t, "forwarding/copy")
	s.do("POST"+source+"/messages?copies=true", `{"messages":[{"key":"a","body":"duplicate","dedup_id":"1"},{"key":"a","body":"second"}]}`)
	s.record(step{Do: "GET" + sub + "/trigger"}, step{Do: "dispatch forwarding/copy"}, step{Do: "drain" + destination + "/subscriptions/read"})
}

// cursorGroup stores a group that has advanced since its members joined, a former member, and a message that none of them has
// forwarded. A later version must forward only that message.
func (s *scenario) cursorGroup() {
	const source = " /v1/topics/fanning"
	names := []string{"fanned-a", "fanned-b", "fanned-paused"}
	s.do("PUT"+source, "")
	for _, name := range names {
		s.do("PUT /v1/topics/"+name, "")
		s.do("PUT /v1/topics/"+name+"/subscriptions/read", `{"ordering":"key"}`)
		s.do("PUT"+source+"/subscriptions/"+name, `{"ordering":"key"}`)
		s.do("PUT"+source+"/subscriptions/"+name+"/trigger", `{"forward":{"topic":"`+name+`"}}`)
	}
	s.do("POST"+source+"/messages", `{"messages":[{"key":"a","body":"first"}]}`)
	s.dispatch(s.t, "fanning")
	s.do("POST"+source+"/subscriptions/fanned-paused/pause", "")
	s.dispatch(s.t, "fanning")
	s.do("POST"+source+"/messages", `{"messages":[{"key":"a","body":"second"}]}`)
	if got := s.countMembers("fanning"); got != 2 {
		s.t.Errorf("got %d members of the cursor group, want 2", got)
	}
	s.record(step{Do: "GET" + source + "/subscriptions/fanned-a"}, step{Do: "POST" + source + "/subscriptions/fanned-paused/resume"}, step{Do: "dispatch fanning"})
	for _, name := range names {
		s.record(step{Do: "drain /v1/topics/" + name + "/subscriptions/read"})
	}
}

const snsARN, sqsARN = "arn:aws:sns:us-east-1:000000000000:", "arn:aws:sqs:us-east-1:000000000000:"

// snsTopics stores a standard and a FIFO topic with every kind of subscription, a count of drops, and the signing key.
// One message of each topic is not delivered yet. Its envelope must get the same ID and signature from a later version.
func (s *scenario) snsTopics() {
	for _, body := range []string{`{"QueueName":"inbox"}`, `{"QueueName":"inbox.fifo","Attributes":{"FifoQueue":"true"}}`} {
		s.do("POST /", body, "X-Amz-Target", "AmazonSQS.CreateQueue")
	}
	s.callSNS("CreateTopic&Name=news&Tags.member.1.Key=team&Tags.member.1.Value=a" + snsAttributes("DisplayName", "News", "SignatureVersion", "2"))
	s.callSNS("CreateTopic&Name=news.fifo" + snsAttributes("FifoTopic", "true", "ContentBasedDeduplication", "true"))
	s.record(snsStep("GetTopicAttributes&TopicArn="+snsARN+"news"), snsStep("GetTopicAttributes&TopicArn="+snsARN+"news.fifo"),
		snsStep("ListTagsForResource&ResourceArn="+snsARN+"news"))
	missing := s.subscribe("news", "sqs", sqsARN+"missing")
	s.record(step{Do: "GET /v1/topics/news.sns/subscriptions/" + path.Base(missing) + "/trigger"})
	subs := []string{
		missing,
		s.subscribe("news", "sqs", sqsARN+"inbox", "FilterPolicy", `{"size":[{"numeric":[">",1]}]}`,
			"RedrivePolicy", `{"deadLetterTargetArn":"`+sqsARN+`inbox"}`),
		s.subscribe("news.fifo", "sqs", sqsARN+"inbox.fifo", "RawMessageDelivery", "true",
			"FilterPolicyScope", "MessageBody", "FilterPolicy", `{"state":[{"exists":true}]}`),
	}
	s.publish("delivered")
	for _, sub := range subs {
		s.dispatch(s.t, sub)
		s.record(step{Do: "dispatch " + sub})
	}
	dropping, err := s.system.Triggers.Get(s.t.Context(), path.Dir(missing), path.Base(missing))
	must(s.t, err)
	if got := dropping.Health.Drops.Messages; got != 1 {
		s.t.Errorf("got %d drops for the missing queue, want 1", got)
	}
	s.publish("waiting")
	s.httpSubscribers()
	s.record(step{Do: "drain /v1/topics/inbox/subscriptions/sqs"}, step{Do: "drain /v1/topics/inbox.fifo/subscriptions/sqs"})
}

// httpSubscribers stores a confirmed subscriber, and a pending one whose token a later version must accept. Both are
// paused, so that the server of TestServe does not call them.
func (s *scenario) httpSubscribers() {
	signer, err := new(snsmsg.Keyring).Load(s.t.Context(), s.records, queue.NewIDs(nil))
	must(s.t, err)
	subscribe := func(endpoint string) (confirmation string) {
		name := s.subscribe("news", "https", endpoint, "DeliveryPolicy", `{"healthyRetryPolicy":{"numRetries":5,"minDelayTarget":2,"maxDelayTarget":9}}`)
		s.do("POST /v1/topics/news.sns/subscriptions/"+path.Base(name)+"/pause", "")
		sub, err := s.system.Topics.Subscription(s.t.Context(), path.Dir(name), path.Base(name))
		must(s.t, err)
		return "ConfirmSubscription&TopicArn=" + snsARN + "news&Token=" + signer.ConfirmationToken(sub.Trigger)
	}
	s.callSNS(subscribe("https://hook.invalid/confirmed"))
	s.record(snsStep(subscribe("https://hook.invalid/pending")), step{Do: "GET " + signer.CertificatePath})
}

// functionSubscriber stores a subscription with the protocol lambda and a concurrency. It is paused, and has no messages.
func (s *scenario) functionSubscriber() {
	name := s.subscribe("news", "lambda", "arn:aws:lambda:us-east-1:000000000000:function:handler", "MaxConcurrency", "3")
	s.do("POST /v1/topics/news.sns/subscriptions/"+path.Base(name)+"/pause", "")
}

// subscribe creates an SNS subscription, records a read of its attributes, and returns its native "topic/name".
func (s *scenario) subscribe(topic, protocol, endpoint string, attributes ...string) string {
	arn := s.callSNS("Subscribe&ReturnSubscriptionArn=true&TopicArn=" + snsARN + topic + "&Protocol=" + protocol + "&Endpoint=" + endpoint +
		snsAttributes(attributes...))
	s.record(snsStep("GetSubscriptionAttributes&SubscriptionArn=" + arn))
	return topic + ".sns/" + strings.TrimPrefix(arn, snsARN+topic+":")
}

// publish sends a message to both SNS topics.
func (s *scenario) publish(state string) {
	const attribute = "&MessageAttributes.entry.1."
	message := "&Subject=subject&Message=" + url.QueryEscape(`{"state":"`+state+`"}`) +
		attribute + "Name=size" + attribute + "Value.DataType=Number" + attribute + "Value.StringValue=2"
	s.callSNS("Publish&TopicArn=" + snsARN + "news" + message)
	s.callSNS("Publish&TopicArn=" + snsARN + "news.fifo&MessageGroupId=g" + message)
}

// callSNS sends a request that must succeed. For Subscribe it returns the subscription's ARN.
func (s *scenario) callSNS(action string) string {
	s.t.Helper()
	var out struct {
		SubscribeResult struct{ SubscriptionARN string }
	}
	c := snsStep(action)
	s.mustDo(s.t, &out, c.Do, c.Body, "Content-Type", c.Headers["Content-Type"])
	return out.SubscribeResult.SubscriptionARN
}

// snsStep returns the request for an action, which is followed by its encoded parameters.
func snsStep(action string) step {
	return step{Do: "POST /", Body: "Version=2010-03-31&Action=" + action, Headers: map[string]string{"Content-Type": "application/x-www-form-urlencoded"}}
}

// snsAttributes encodes alternating names and values.
func snsAttributes(pairs ...string) (encoded string) {
	for i, text := range pairs {
		encoded += fmt.Sprintf("&Attributes.entry.%d.%s=%s", i/2+1, []string{"key", "value"}[i%2], url.QueryEscape(text))
	}
	return encoded
}

// dispatch runs the dispatcher of "topic/subscription", or the fan-out dispatcher of "topic", until it has no work left.
func (n *node) dispatch(t *testing.T, subscription string) {
	t.Helper()
	// A dispatcher waits briefly for more messages, so the clock must run. It ends at a fixed time for the later steps.
	defer n.clock.Store(n.clock.Load() + int64(10*time.Second))
	defer n.tick.Store(0)
	n.tick.Store(int64(5 * time.Millisecond))
	topic, name, _ := strings.Cut(subscription, "/")
	m, err := n.system.Catalog.Reload(t.Context(), topic)
	must(t, err)
	must(t, n.system.Triggers.Dispatch(t.Context(), trigger.Event{TopicID: m.ID(), Topic: m.Name, Subscription: name}))
}

// xmlElement is a part of a response in the Query protocol.
type xmlElement struct {
	XMLName  xml.Name
	Text     string       `xml:",chardata"`
	Children []xmlElement `xml:",any"`
}

// value converts an element to the form of decoded JSON, so that additional fields and attributes are compatible.
func (e xmlElement) value() any {
	if len(e.Children) == 0 {
		return e.Text
	}
	fields := make(map[string]any)
	for i, child := range e.Children {
		switch name := child.XMLName.Local; name {
		case "RequestId": // random
		case "entry":
			fields[child.Children[0].Text] = child.Children[1].value()
		case "member":
			fields[fmt.Sprint(i)] = child.value()
		default:
			fields[name] = child.value()
		}
	}
	return fields
}
