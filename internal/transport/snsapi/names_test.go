package snsapi_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
)

func TestNativeNamesDoNotChange(t *testing.T) {
	for name, want := range map[string]string{
		strings.Repeat("a", 196): strings.Repeat("a", 196) + ".sns",
		strings.Repeat("a", 197): strings.Repeat("a", 160) + ".3a92099a8fae59371d3e7bfd8b968e06.sns",
	} {
		if got := snsapi.NativeName(name); got != want {
			t.Errorf("%d characters: got %s, want %s", len(name), got, want)
		}
	}
}

func TestTopicNamesOfUpTo256Characters(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.dispatch(0)
		admin, start := f.withKey(rest.RightAdmin), "a-"+strings.Repeat("x", 249)
		name, sibling := start+".fifo", start+"-fifo"
		topic := admin.topic(name, "FifoTopic", "true", "ContentBasedDeduplication", "true")
		f.wantEqual(topic, "TopicArn="+topicARNs+name)
		f.wantEqual(admin.topic(name, "FifoTopic", "true"), topic)
		f.wantEqual(admin.topic(sibling), "TopicArn="+topicARNs+sibling)
		admin.wantError("403 AuthorizationError", "CreateTopic", "Name=b"+sibling[1:])
		f.wantError(badParameter+"Topic Name", "CreateTopic", "Name="+start+"<")
		f.wantError(badParameter+"TopicArn", "GetTopicAttributes", topic+"x")

		listed := func() []string { return slices.Sorted(slices.Values(admin.call("ListTopics").all["TopicArn"])) }
		f.wantEqual(listed(), []string{topicARNs + sibling, topicARNs + name})
		f.call("SetTopicAttributes", topic, setting("DisplayName", "long"))
		for attribute := range f.call("GetTopicAttributes", topic).attributes() {
			if strings.Contains(attribute, ":") {
				f.Errorf("the attribute %s is visible", attribute)
			}
		}

		sub := admin.subscribe(topic, "a-q.fifo")
		f.wantEqual("SubscriptionArn="+f.call("ListSubscriptions").text("SubscriptionArn"), sub)
		f.call("SetSubscriptionAttributes", sub, setting("RawMessageDelivery", "false"))
		admin.call("Publish", topic, "Message=m&MessageGroupId=g")
		if envelope := f.receive("a-q.fifo").text("Body"); !strings.Contains(envelope, `"TopicArn" : "`+topicARNs+name+`"`) {
			f.Errorf("the envelope lacks the full name: %s", envelope)
		}

		f.call("DeleteTopic", topic)
		f.shared.Must(f.Topics.Rename(f.Context(), snsapi.NativeName(sibling), "a-short.sns", false))
		f.wantEqual(listed(), []string{topicARNs + "a-short"})
	})
}
