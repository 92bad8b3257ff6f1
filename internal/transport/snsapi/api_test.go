package snsapi_test

import (
	"crypto/sha256"
	"encoding/hex"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
)

func TestRequestsReachTheRightAPI(t *testing.T) {
	simulate(t, func(f *fixture) {
		var route string
		f.handler = rest.New(f.System, rest.Deps{SQS: f.api, Observe: func(o rest.Observation) { route = o.Route }})
		for _, c := range []struct{ action, parameters, service, want string }{
			{"AddPermission", "Version=2012-11-05", "sns", "sns:AddPermission"},
			{"AddPermission", "Version=2010-03-31", "sqs", "sqs:AddPermission"},
			{"AddPermission", "Version=2010-03-31", "", "sns:AddPermission"},
			{"AddPermission", "TopicArn=x", "", "sns:AddPermission"},
			{"AddPermission", "", "", "sqs:AddPermission"},
			{"Unsubscribe", "", "", "sns:Unsubscribe"},
			{"SendMessage", "MessageBody=Version=2010-03-31", "", "sqs:SendMessage"},
			{"SendMessage", "", "sns", "sns:other"},
			{"SendMessage", "Version=2012-11-05", "sts", "sts:other"},
			{"GetCallerIdentity", "", "", "sts:GetCallerIdentity"},
		} {
			r := formRequest(c.action, c.parameters)
			r.Header.Set("Authorization", "Credential=key/day/region/"+c.service+"/aws4_request")
			f.serve(r)
			f.wantEqual(route, c.want)
		}
	})
}

func TestSignaturesAndAccount(t *testing.T) {
	simulate(t, func(f *fixture) {
		keys := sqsauth.Keys{"key": {Secret: "secret", Rights: []rest.Right{rest.RightAdmin}}}
		f.handler = rest.New(f.System, rest.Deps{SQS: snsapi.ForSystem(f.System, sqsapi.Deps{
			Account:      "123456789012",
			Authenticate: func(r *http.Request, body []byte) (*rest.Token, error) { return keys.Verify(r, body, time.Now()) },
		})})
		signed := func(secret, service, action, parameters string) response {
			r, sum := formRequest(action, parameters), sha256.New()
			f.shared.Must(io.Copy(sum, formRequest(action, parameters).Body))
			key := aws.Credentials{AccessKeyID: "key", SecretAccessKey: secret}
			f.shared.Must(v4.NewSigner().SignHTTP(f.Context(), key, r, hex.EncodeToString(sum.Sum(nil)), service, "sa-east-1", time.Now()))
			return f.serve(r)
		}
		f.wantEqual(signed("secret", "sns", "CreateTopic", "Name=t").text("TopicArn"), "arn:aws:sns:sa-east-1:123456789012:t")
		f.wantEqual(signed("secret", "sqs", "CreateQueue", "QueueName=t").text("QueueUrl"), "http://127.0.0.1:8080/123456789012/t")
		f.wantEqual(signed("wrong", "sns", "ListTopics", "").text("Code"), "SignatureDoesNotMatch")
		f.wantEqual(signed("secret", "s3", "ListTopics", "").text("Code"), "SignatureDoesNotMatch")
		f.wantEqual(f.serve(formRequest("Unsubscribe")).text("Code"), "MissingAuthenticationToken")
	})
}

const badParameter = "400 InvalidParameter: Invalid parameter: "

func TestInvalidRequests(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic, fifo, gone := f.topic("t"), f.topic("t.fifo", "FifoTopic", "true"), "TopicArn="+topicARNs+"gone"
		sub := f.subscribe(topic, "q")
		attribute := func(name, kind string) string {
			return strings.ReplaceAll("Message=m&@Name="+name+"&@Value.DataType="+kind+"&@Value.StringValue=x", "@", "MessageAttributes.entry.1.")
		}
		largest := "Message=" + strings.Repeat("x", 256<<10)
		for _, c := range [][]string{
			{"400 InvalidAction", "CreatePlatformApplication"},
			{badParameter + "Topic Name", "CreateTopic", "Name=a.b"},
			{badParameter + "Topic Name", "CreateTopic", "Name=a.fifo"},
			{badParameter + "Topic Name", "CreateTopic", "Name=" + strings.Repeat("a", 257)},
			{badParameter + "Attributes Reason: Topic already exists with different attributes", "CreateTopic", "Name=t", attributes("DisplayName", "x")},
			{badParameter + "Tags Reason: Topic already exists with different tags", "CreateTopic", "Name=t&Tags.member.1.Key=k"},
			{badParameter + "Duplicated keys", "CreateTopic", "Name=u&Tags.member.1.Key=k&Tags.member.2.Key=k"},
			{badParameter + "AttributeName", "SetTopicAttributes", topic, setting("FifoTopic", "true")},
			{badParameter + "SignatureVersion", "SetTopicAttributes", topic, setting("SignatureVersion", "3")},
			{badParameter + "Policy", "SetTopicAttributes", topic, setting("Policy", " ")},
			{badParameter + "NextToken", "ListTopics", "NextToken=abc"},
			{"404 ResourceNotFound", "ListTagsForResource", "ResourceArn=" + topicARNs + "gone"},

			{"404 NotFound: Topic does not exist", "Subscribe", gone, toQueue("q")},
			{badParameter + "Protocol Reason: Spillway does not support the protocol email", "Subscribe", topic, "Protocol=email"},
			{badParameter + "SQS endpoint ARN", "Subscribe", topic, "Protocol=sqs&Endpoint=q"},
			{badParameter + "Endpoint must match", "Subscribe", topic, "Protocol=https&Endpoint=http://a.invalid"},
			{badParameter + "Invalid parameter: Endpoint Reason: FIFO", "Subscribe", topic, toQueue("q.fifo")},
			{badParameter + "Attributes Reason: Subscription already exists with different", "Subscribe", topic, toQueue("q"), attributes("RawMessageDelivery", "false")},
			{badParameter + "Attributes Reason: RedrivePolicy: must use a FIFO", "Subscribe", fifo, toQueue("q.fifo"), attributes("RedrivePolicy", redriveTo("d"))},
			{badParameter + "FilterPolicy: failed to parse JSON.", "SetSubscriptionAttributes", sub, setting("FilterPolicy", "{")},
			{badParameter + "SubscriptionId", "Unsubscribe", "SubscriptionArn=" + topicARNs + "t"},

			{"404 NotFound: Topic does not exist", "Publish", gone, "Message=m"},
			{badParameter + "TopicArn Reason: An ARN must have at least 6 elements, not 2", "Publish", "TopicArn=a:b"},
			{badParameter + "PhoneNumber", "Publish", "PhoneNumber=1"},
			{badParameter + "Empty message", "Publish", topic},
			{badParameter + "Subject", "Publish", topic, "Message=m&Subject="},
			{badParameter + "Message too long", "Publish", topic, attribute("a", "String"), largest},
			{badParameter + "Message Structure - No default", "Publish", topic, `MessageStructure=json&Message={"default":1}`},
			{badParameter + "MessageDeduplicationId Reason", "Publish", topic, "Message=m&MessageDeduplicationId=1"},
			{badParameter + "The MessageGroupId parameter is required", "Publish", fifo, "Message=m"},
			{badParameter + "The topic should either", "Publish", fifo, "Message=m&MessageGroupId=g"},
			{"400 ParameterValueInvalid: Invalid non-alphanumeric character '#x3A'", "Publish", topic, attribute("sqs:confirm", "String")},
			{"400 ParameterValueInvalid: Could not cast message attribute 'a'", "Publish", topic, attribute("a", "Number")},
			{"400 ValidationError", "Publish", topic, attribute("a", "")},
			{"400 EmptyBatchRequest", "PublishBatch", topic, "PublishBatchRequestEntries="},
			{"400 TooManyEntriesInBatchRequest", "PublishBatch", topic, batch(11, "Message=m")},
			{"400 BatchEntryIdsNotDistinct", "PublishBatch", topic, batch(2, "Id=a")},
			{"400 InvalidBatchEntryId", "PublishBatch", topic, batch(1, "Id=a.b")},
			{"400 BatchRequestTooLong", "PublishBatch", topic, batch(2, largest)},
		} {
			f.wantError(c[0], c[1], c[2:]...)
		}
		f.call("Publish", topic, largest)
		f.topic(strings.Repeat("a", 196))
	})
}

func TestKeysWithPrefixes(t *testing.T) {
	simulate(t, func(f *fixture) {
		const denied = "403 AuthorizationError"
		admin, sender := f.withKey(rest.RightAdmin), f.withKey(rest.RightSend)
		own, foreign, linked := admin.topic("a-t"), f.topic("b-t"), "TopicArn="+topicARNs+"a-link"
		ownSub, crossSub := admin.subscribe(own, "a-q"), f.subscribe(own, "b-q", "RedrivePolicy", redriveTo("b-dead"))
		f.shared.Must(f.Topics.Link(f.Context(), "a-link", "b-q"))
		f.shared.Must(f.Topics.Link(f.Context(), "a-link.sns", "b-t.sns"))

		for _, name := range []string{"a-t", "b-t"} { // so that UntagResource is a change
			f.call("TagResource", "ResourceArn="+topicARNs+name, "Tags.member.1.Key=old&Tags.member.1.Value=v")
		}
		sender.call("Publish", sender.topic("a-t"), "Message=m")
		sender.call("Publish", linked, "Message=m")
		sender.wantError(denied, "CreateTopic", "Name=a-new")
		sender.wantError(denied, "Publish", foreign, "Message=m")
		f.withKey(rest.RightConsume).wantError(denied, "Publish", own, "Message=m")
		for action := range strings.FieldsSeq("DeleteTopic SetTopicAttributes AddPermission RemovePermission TagResource UntagResource Subscribe Unsubscribe SetSubscriptionAttributes") {
			parameters := strings.ReplaceAll("TopicArn=@&ResourceArn=@&SubscriptionArn=@:s", "@", topicARNs+"NAME") +
				"&Label=l&AWSAccountId.member.1=123456789012&ActionName.member.1=Publish&Tags.member.1.Key=new&TagKeys.member.1=old"
			for name, caller := range map[string]*fixture{"a-t": sender, "b-t": admin, "a-link": admin} {
				caller.wantError(denied, action, strings.ReplaceAll(parameters, "NAME", name))
			}
		}
		for _, name := range []string{"b-q", "b-missing", "a-link"} {
			admin.wantError(denied, "Subscribe", own, toQueue(name))
			admin.wantError(denied, "Subscribe", own, toQueue("a-new"), attributes("RedrivePolicy", redriveTo(name)))
			admin.wantError(denied, "SetSubscriptionAttributes", ownSub, setting("RedrivePolicy", redriveTo(name)))
		}
		admin.wantError(denied, "SetSubscriptionAttributes", crossSub, setting("RawMessageDelivery", "false"))
		admin.wantError(denied, "Subscribe", own, "Protocol=https&Endpoint=https://other.invalid/")
		admin.call("Subscribe", own, "Protocol=https&Endpoint=https://user:password@allowed.invalid/path")

		f.wantEqual(admin.call("ListTopics").text("TopicArn"), topicARNs+"a-t")
		for caller, address := range map[*fixture]string{admin: "https://user:****@allowed.invalid/path", sender: "https://allowed.invalid"} {
			f.wantEqual(slices.Sorted(slices.Values(caller.call("ListSubscriptions").all["Endpoint"])), []string{queueARNs + "_hidden", queueARNs + "a-q", address})
		}
		f.wantEqual(admin.call("GetSubscriptionAttributes", crossSub).attributes()["RedrivePolicy"], redriveTo("_hidden"))
	})
}

func TestALaterLinkDoesNotWidenAKey(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.dispatch(0)
		topic := f.topic("a-t")
		f.withKey(rest.RightAdmin).call("Subscribe", topic, toQueue("a-later"), attributes("RawMessageDelivery", "true"))
		f.subscribe(f.topic("b-t"), "b-q")
		f.shared.Must(f.Topics.Link(f.Context(), "a-later", "b-q"))
		f.Topic("a-t.sns")
		f.call("Publish", topic, "Message=denied")
		f.wantEqual(f.receive("b-q").text("Body"), "")
		f.call("Subscribe", topic, toQueue("a-later")) // the operator takes the subscription over
		f.call("Publish", topic, "Message=allowed")
		f.wantEqual(f.receive("b-q").text("Body"), "allowed")
	})
}

// Every request gets well-formed XML, and none causes a server error.
func FuzzRequest(fuzz *testing.F) {
	fuzz.Add("PublishBatch", batch(2, "Message=\x00", "MessageAttributes.entry.1.Name=\xff"))
	fuzz.Add("Subscribe", toQueue("q")+attributes("FilterPolicy", "{\"\uffff\":[1]}", "RedrivePolicy", "null"))
	fuzz.Add("SetTopicAttributes", setting("Policy", `{"Statement":[{"Sid":[{}]}],"a":1e999}`))
	fuzz.Add("GetTopicAttributes", "TopicArn=arn:aws:sns:\x01:\":t")
	fuzz.Fuzz(func(t *testing.T, action, parameters string) {
		simulate(t, func(f *fixture) {
			topic := f.topic("t")
			for _, action := range []string{action, "GetTopicAttributes", "ListSubscriptions"} {
				if r := f.try(action, topic, parameters); r.Code >= 500 {
					f.Errorf("%s: %s", action, r.Body)
				}
			}
		})
	})
}

func TestMessageAtTheHopLimitIsDeadLettered(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.dispatch(0)
		topic := f.topic("orders")
		f.subscribe(f.topic("other"), "dead")
		f.subscribe(topic, "billing", "RedrivePolicy", redriveTo("dead"))
		const hops = "MessageAttributes.entry.1."
		for _, n := range []string{"15", "16"} {
			f.call("Publish", topic, "Message="+n, hops+"Name=spillway-hops", hops+"Value.DataType=String", hops+"Value.StringValue="+n)
		}
		f.wantEqual(f.receive("billing").text("Body"), "15")
		f.wantEqual(f.receive("dead").text("Body"), "16")
	})
}

func TestMaximumMessageSize(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.dispatch(0)
		topic := f.topic("orders", "MaximumMessageSize", "1024")
		f.subscribe(topic, "billing")
		f.wantEqual(f.try("Publish", topic, "Message="+strings.Repeat("x", 1025)).text("Message"), "Invalid parameter: Message too long")
		for _, size := range []string{"1023", "1048577", "large"} {
			f.wantEqual(f.try("SetTopicAttributes", topic, setting("MaximumMessageSize", size)).text("Code"), "InvalidParameter")
		}
		f.call("SetTopicAttributes", topic, setting("MaximumMessageSize", "1048576"))
		f.call("Publish", topic, "Message="+strings.Repeat("x", 1<<20))
		f.wantEqual(len(f.receive("billing").text("Body")), 1<<20)
	})
}

func TestOnlyErrorsOfSQSHaveADetail(t *testing.T) {
	simulate(t, func(f *fixture) {
		const elements = "Code Error ErrorResponse Message RequestId Type"
		names := func(r response) string { return strings.Join(slices.Sorted(maps.Keys(r.all)), " ") }
		f.wantEqual(names(f.try("Publish", "TopicArn="+topicARNs+"gone", "Message=m")), elements)
		f.wantEqual(names(f.serve(formRequest("GetQueueUrl", "QueueName=gone"))), strings.Replace(elements, " ", " Detail ", 1))
	})
}

func TestAttributesThatCannotBeRemovedNeedAValue(t *testing.T) {
	simulate(t, func(f *fixture) {
		topic, fifo := f.topic("t"), f.topic("t.fifo", "FifoTopic", "true")
		sub := f.subscribe(topic, "q", "FilterPolicyScope", "MessageBody", "FilterPolicy", `{"kind":["paid"]}`)
		before := f.call("GetSubscriptionAttributes", sub).attributes()
		for _, name := range []string{"FilterPolicyScope", "RawMessageDelivery"} {
			reason := name + ": Invalid value [null]."
			f.wantError(badParameter+reason, "SetSubscriptionAttributes", sub, "AttributeName="+name)
			f.wantError(badParameter+reason, "SetSubscriptionAttributes", sub, setting(name, ""))
			f.wantError(badParameter+"Attributes Reason: "+reason, "Subscribe", topic, toQueue("other"), attributes(name, ""))
		}
		f.wantEqual(f.call("GetSubscriptionAttributes", sub).attributes(), before)
		for _, name := range []string{"ContentBasedDeduplication", "FifoThroughputScope", "MaximumMessageSize", "SignatureVersion"} {
			f.wantError(badParameter+name+": Invalid value [null].", "SetTopicAttributes", fifo, "AttributeName="+name)
		}
	})
}
