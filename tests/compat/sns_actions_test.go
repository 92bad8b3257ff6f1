package compat

import (
	"encoding/json"
	"encoding/xml"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// TestSNSActions calls every action of the SNS API, and compares the fields of the responses and of the deliveries to an
// HTTP subscriber with the baseline.
func TestSNSActions(t *testing.T) {
	deliveries := make(chan map[string]any, 10)
	subscriber := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		delivery := map[string]any{}
		if err := json.NewDecoder(r.Body).Decode(&delivery); err != nil {
			t.Error(err)
		}
		for name := range r.Header {
			if strings.HasPrefix(name, "X-Amz-Sns-") {
				delivery["header."+name] = r.Header.Get(name)
			}
		}
		deliveries <- delivery
	}))
	t.Cleanup(subscriber.Close)
	server := startServer(t, local.Options{Triggers: local.TriggerOptions{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}}})

	var fields []string
	// call takes parameters as NAME=VALUE, and returns the values of the response by path.
	call := func(action string, parameters ...string) map[string]string {
		t.Helper()
		form := url.Values{"Action": {action}, "Version": {"2010-03-31"}}
		for _, parameter := range parameters {
			name, value, _ := strings.Cut(parameter, "=")
			form.Set(name, value)
		}
		var response xmlElement
		must(t, xml.Unmarshal(send(t, http.MethodPost, server.URL(), form.Encode(), "Content-Type", "application/x-www-form-urlencoded"), &response))
		values := map[string]string{}
		response.flatten("", values)
		fields = slices.AppendSeq(fields, maps.Keys(values))
		return values
	}
	createTopic := func(parameters ...string) string {
		return call("CreateTopic", parameters...)["CreateTopicResponse.CreateTopicResult.TopicArn"]
	}
	receive := func(kind string) map[string]any {
		delivery := wait.Receive(t, kind, deliveries)
		fields = append(fields, describeFields(kind, delivery)...)
		return delivery
	}

	fifo := "TopicArn=" + createTopic("Name=orders.fifo", "Attributes.entry.1.key=FifoTopic", "Attributes.entry.1.value=true")
	call("SetTopicAttributes", fifo, "AttributeName=ContentBasedDeduplication", "AttributeValue=true")
	call("GetTopicAttributes", fifo)
	call("Publish", fifo, "Message=one", "MessageGroupId=g")
	const entry = "PublishBatchRequestEntries.member.1."
	call("PublishBatch", fifo, entry+"Id=a", entry+"Message=two", entry+"MessageGroupId=g")

	arn := createTopic("Name=orders")
	topic, resource := "TopicArn="+arn, "ResourceArn="+arn
	call("AddPermission", topic, "Label=l", "AWSAccountId.member.1=123456789012", "ActionName.member.1=Publish")
	call("RemovePermission", topic, "Label=l")
	call("TagResource", resource, "Tags.member.1.Key=team", "Tags.member.1.Value=a")
	call("ListTagsForResource", resource)
	call("UntagResource", resource, "TagKeys.member.1=team")
	call("ListTopics")

	call("Subscribe", topic, "Protocol=http", "Endpoint="+subscriber.URL)
	confirmed := call("ConfirmSubscription", topic, "Token="+receive("SubscriptionConfirmation")["Token"].(string))
	subscription := "SubscriptionArn=" + confirmed["ConfirmSubscriptionResponse.ConfirmSubscriptionResult.SubscriptionArn"]
	call("SetSubscriptionAttributes", subscription, "AttributeName=FilterPolicy", `AttributeValue={"color":["red"]}`)
	call("GetSubscriptionAttributes", subscription)
	call("ListSubscriptions")
	call("ListSubscriptionsByTopic", topic)
	const attribute = "MessageAttributes.entry.1."
	call("Publish", topic, "Message=three", "Subject=s", attribute+"Name=color", attribute+"Value.DataType=String", attribute+"Value.StringValue=red")
	receive("Notification")

	call("Unsubscribe", subscription)
	receive("UnsubscribeConfirmation")
	call("DeleteTopic", topic)
	checkBaseline(t, "sns.txt", fields)
}

// flatten stores the text of each leaf under its path. An entry of a map appears in the path with its key.
func (e xmlElement) flatten(prefix string, values map[string]string) {
	path := prefix + e.XMLName.Local
	if e.XMLName.Local == "entry" {
		path += "[" + e.Children[0].Text + "]"
		e.Children = e.Children[1:]
	}
	if len(e.Children) == 0 {
		values[path] = e.Text
	}
	for _, child := range e.Children {
		child.flatten(path+".", values)
	}
}
