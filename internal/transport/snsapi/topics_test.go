package snsapi_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestTopicAttributesTagsAndPermissions(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic, resource := f.topic("t"), "ResourceArn="+topicARNs+"t"
		get := func() map[string]string { return f.call("GetTopicAttributes", topic).attributes() }
		f.wantEqual(slices.Sorted(maps.Keys(get())), strings.Fields(
			"DisplayName EffectiveDeliveryPolicy Owner Policy SubscriptionsConfirmed SubscriptionsDeleted SubscriptionsPending TopicArn"))
		f.topic("t", "FifoTopic", "false", "KmsMasterKeyId", "", "Policy", get()["Policy"], "SignatureVersion", "1", "TracingConfig", "PassThrough")
		f.call("SetTopicAttributes", topic, setting("DisplayName", "<é>"))
		f.wantEqual(get()["DisplayName"], "<é>")

		grant := "Label=l&AWSAccountId.member.1=123456789012&ActionName.member.1=Publish"
		f.call("AddPermission", topic, grant)
		f.wantError(badParameter+"Statement already exists", "AddPermission", topic, grant)
		f.wantEqual(strings.Count(get()["Policy"], `"Sid"`), 2)
		f.call("RemovePermission", topic, "Label=l")
		f.wantEqual(strings.Count(get()["Policy"], `"Sid"`), 1)

		for i := range 50 {
			f.call("TagResource", resource, fmt.Sprint("Tags.member.1.Value=v&Tags.member.1.Key=", i))
		}
		f.wantError("400 TagLimitExceeded", "TagResource", resource, "Tags.member.1.Key=more")
		f.call("UntagResource", resource, "TagKeys.member.1=0&TagKeys.member.2=1")
		f.wantEqual(len(f.call("ListTagsForResource", resource).all["Key"]), 48)

		f.call("DeleteTopic", topic)
		f.call("DeleteTopic", topic)
		f.wantError("404 NotFound", "GetTopicAttributes", topic)
	})
}

func TestListingsArePaged(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.CreateTopic("native.sns", topics.Config{})
		for i := range 100 {
			f.call("Subscribe", f.topic(fmt.Sprint("t", i)), toQueue("q"))
			f.call("Subscribe", f.topic("t5x"), toQueue(fmt.Sprint("q", i)))
		}
		for action, want := range map[string][]int{"ListTopics": {100, 1}, "ListSubscriptions": {100, 100}, "ListSubscriptionsByTopic": {100}} {
			var sizes []int
			seen := make(map[string]bool)
			for next := []string{""}; next != nil; {
				r := f.call(action, "TopicArn="+topicARNs+"t5x", "NextToken="+next[0])
				arns := r.all["SubscriptionArn"]
				if action == "ListTopics" {
					arns = r.all["TopicArn"]
				}
				for _, arn := range arns {
					if seen[arn] {
						f.Fatalf("%s repeats %s", action, arn)
					}
					seen[arn] = true
				}
				sizes, next = append(sizes, len(arns)), r.all["NextToken"]
			}
			f.wantEqual(sizes, want)
		}
		f.shared.WantOps("ListTopics", "get all topic 2, query name 1", func() { f.call("ListTopics") })
		// The page ends within t5x, the 58th topic, and topics are read 16 at a time.
		f.shared.WantOps("ListSubscriptions", "query name 1, query topic 64", func() { f.call("ListSubscriptions") })
	})
}

func TestNativeChangesKeepTheSettings(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.dispatch(0)
		f.subscribe(f.topic("t", "DisplayName", "kept"), "q")
		f.shared.Must(f.Topics.Update(f.Context(), "t.sns", wire.TopicPatch{DefaultDelay: new(60.0)}))
		f.shared.Must(f.Topics.Fork(f.Context(), "t.sns", "fork.sns", topics.Start{Kind: topics.StartLatest}))
		f.shared.Must(f.Topics.Rename(f.Context(), "t.sns", "new.name.sns", true))
		f.call("SetTopicAttributes", f.topic("fork", "DisplayName", "kept"), setting("DisplayName", "other"))
		renamed := f.topic("new.name", "DisplayName", "kept")
		f.wantEqual(f.call("ListTopics").all["TopicArn"], []string{topicARNs + "fork", topicARNs + "new.name"})
		f.call("Publish", f.topic("t"), "Message=m")
		f.wantEqual(f.receive("q").text("Body"), "m")
		f.subscribe(renamed, "q")
		f.wantEqual(f.Topic("t.sns").Triggered()[0].Trigger.SNS.TopicARN, topicARNs+"new.name")

		f.Subscribe("new.name.sns", "audit", topics.SubscriptionConfig{})
		f.wantError(badParameter+"TopicArn Reason: The topic new.name.sns has native subscriptions", "DeleteTopic", renamed)
		f.CreateTopic("native.sns", topics.Config{})
		f.wantError(badParameter+"Topic Name Reason", "CreateTopic", "Name=native")
		f.call("DeleteTopic", "TopicArn="+topicARNs+"native")
		f.Topic("native.sns") // still exists
	})
}

func TestRetentionKeepsOnlyUndeliveredMessages(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.subscribe(f.topic("behind"), "q")
		for _, name := range []string{"behind", "unused", "renamed"} {
			f.call("Publish", f.topic(name), "Message=m")
		}
		f.shared.Must(f.Topics.Rename(f.Context(), "renamed.sns", "archive", false))
		for range 4 {
			time.Sleep(snsapi.KeepDelivered)
			f.shared.Must(f.Maintenance.Run(f.Context(), maintenance.Options{}))
			f.shared.Must(f.Compact.Run(f.Context()))
		}
		for name, start := range map[string]queue.Offset{"behind.sns": 0, "unused.sns": 1, "archive": 0} {
			if status := f.Status(name); status.Heads()[0].Start != start {
				f.Errorf("%s does not start at %d", name, start)
			}
		}
	})
}
