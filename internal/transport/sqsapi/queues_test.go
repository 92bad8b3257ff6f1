package sqsapi_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

func TestQueueAttributes(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("dead")
		q, created := f.create("q"), fmt.Sprint(time.Now().Unix())
		want := texts{
			"QueueArn": arns + "q", "CreatedTimestamp": created, "LastModifiedTimestamp": created, "DelaySeconds": "0", "VisibilityTimeout": "30",
			"MaximumMessageSize": "1048576", "MessageRetentionPeriod": "345600", "ReceiveMessageWaitTimeSeconds": "0", "SqsManagedSseEnabled": "false",
			"ApproximateNumberOfMessages": "0", "ApproximateNumberOfMessagesNotVisible": "0", "ApproximateNumberOfMessagesDelayed": "0",
		}
		f.wantEqual(f.attributes(q), want)
		time.Sleep(time.Minute)
		want["LastModifiedTimestamp"] = fmt.Sprint(time.Now().Unix())
		for name, value := range (texts{
			"DelaySeconds": "3", "VisibilityTimeout": "0", "MaximumMessageSize": "2048", "MessageRetentionPeriod": "120", "ReceiveMessageWaitTimeSeconds": "4",
			"KmsMasterKeyId": "alias/aws/sqs", "KmsDataKeyReusePeriodSeconds": "60", "Policy": `{"Statement":[]}`, "RedriveAllowPolicy": `{"redrivePermission":"denyAll"}`,
			"RedrivePolicy": `{"deadLetterTargetArn":"arn:aws-cn:sqs:cn-north-1:123456789012:dead","maxReceiveCount":3}`,
		}) {
			again := fields{"QueueName": "q", "Attributes": texts{name: value}}
			f.wantEqual(f.errorCode("CreateQueue", again), "QueueAlreadyExists")
			f.wantEqual(f.setAttribute(q, name, value)+f.errorCode("CreateQueue", again), "")
			want[name] = value
		}
		f.wantEqual(f.create("q", "RedrivePolicy", `{ "maxReceiveCount": "3", "deadLetterTargetArn": "`+arns+`dead" }`), q)
		f.wantEqual(f.newProcess().attributes(q), want)

		f.native("PATCH", "q/subscriptions/sqs", `{"visibility_timeout":7}`)
		f.native("POST", "dead/rename", `{"to":"failed"}`)
		want["VisibilityTimeout"], want["RedrivePolicy"] = "7", redriveTo("failed", 3)
		f.wantEqual(f.attributes(q), want)
		f.wantEqual(f.setAttribute(q, "RedrivePolicy", "")+f.setAttribute(q, "SqsManagedSseEnabled", "True"), "")
		f.wantEqual(f.attributes(q)["RedrivePolicy"]+f.attributes(q)["KmsMasterKeyId"], "")
		f.wantContains(fmt.Sprint(f.attributes(f.create("q.fifo"))), "FifoQueue:true", "Deduplication:true", "Scope:queue", "Limit:perQueue")
	})
}

func TestConcurrentCreationsYieldOneQueue(t *testing.T) {
	simulate(t, func(f *fixture) {
		var workers sync.WaitGroup
		for range 8 {
			p := f.newProcess()
			workers.Go(func() { p.send(p.create("q", "VisibilityTimeout", "5"), "a") })
		}
		workers.Wait()
		f.wantEqual(f.counts(new(queues+"q")), "8 0 0")
	})
}

// beforeWrites is a store that calls before ahead of each write.
type beforeWrites struct {
	meta.Store
	before func()
}

func (s beforeWrites) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.before()
	return s.Store.Apply(ctx, op)
}

func (s beforeWrites) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.before()
	return s.Store.Transact(ctx, ops)
}

// Bit i of turns says which of the two requests makes the i-th write.
func TestConcurrentCreationsDoNotMixSettings(t *testing.T) {
	for _, topicExists := range []bool{false, true} {
		for turns := range 16 {
			simulate(t, func(f *fixture) {
				if topicExists {
					f.native("PUT", "q", "")
				}
				var calls sync.WaitGroup
				var codes [2]string
				permits := []chan struct{}{make(chan struct{}, 4), make(chan struct{}, 4)}
				for i, set := range []texts{{"VisibilityTimeout": "1", "DelaySeconds": "1"}, {"VisibilityTimeout": "2", "MaximumMessageSize": "2000"}} {
					p := f.process(beforeWrites{f.records, func() { <-permits[i] }}, rest.Deps{})
					calls.Go(func() { codes[i] = p.errorCode("CreateQueue", fields{"QueueName": "q", "Attributes": set}) })
				}
				for i := range 4 {
					time.Sleep(time.Second)
					permits[turns>>i&1] <- struct{}{}
				}
				for _, permit := range permits {
					time.Sleep(time.Second)
					close(permit)
				}
				calls.Wait()
				a := f.attributes(new(queues + "q"))
				f.wantContains("[ QueueAlreadyExists] 1 1 1048576; [QueueAlreadyExists ] 2 0 2000;",
					fmt.Sprintf("%v %s %s %s;", codes, a["VisibilityTimeout"], a["DelaySeconds"], a["MaximumMessageSize"]))
			})
		}
	}
}

func TestQueueOnAnExistingTopicLeavesItsMessages(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.native("PUT", "shop.orders", "")
		f.native("POST", "shop.orders/messages", `{"messages":[{"body":"old"}]}`)
		time.Sleep(30 * 24 * time.Hour)
		f.wantEqual(f.errorCode("GetQueueUrl", fields{"QueueName": "shop.orders"}), noQueue)
		q := f.newProcess().create("shop.orders")
		f.wantEqual(bodies(f.receive(q, 1)), "old")
		f.wantEqual(f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "a", "DelaySeconds": 9}), "")
		f.wantEqual(f.errorCode("PurgeQueue", fields{"QueueUrl": q})+f.counts(q)+f.errorCode("DeleteQueue", fields{"QueueUrl": q}), "0 0 1")
		f.wantContains(f.native("GET", "shop.orders/messages", ""), `"old"`)

		q = f.create("shared")
		f.native("PUT", "shared/subscriptions/audit", "")
		f.send(q, "seen")
		f.api.NoCooldown = true
		f.wantEqual(f.errorCode("DeleteQueue", fields{"QueueUrl": q})+f.counts(f.create("shared")), "0 0 0")
		f.wantEqual(f.errorCode("PurgeQueue", fields{"QueueUrl": q})+f.errorCode("PurgeQueue", fields{"QueueUrl": q}), "")
		f.wantContains(f.native("POST", "shared/subscriptions/audit/claims", ""), `"seen"`)
	})
}

func TestQueueFollowsChangesThroughTheNativeAPI(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.native("PUT", "q", `{"delays":"ignored"}`)
		f.native("PUT", "q/subscriptions/sqs", "")
		q := new(queues + "q")
		f.wantEqual(f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "a", "DelaySeconds": 1}), unsupported)
		f.send(q, "a", "b")
		m := f.receive(q, 1)[0]
		f.native("POST", "q/rename", `{"to":"new","leave_link":true}`)
		f.wantEqual(f.delete(new(queues+"new"), m)+f.counts(q), "1 0 0")
		f.wantEqual(f.errorCode("DeleteQueue", fields{"QueueUrl": q}), unsupported)
		f.native("POST", "new/pause", "")
		f.wantEqual(bodies(f.receive(q, 1)), "")
		f.native("POST", "new/seal", "")
		f.wantEqual(f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "a"}), unsupported)
	})
}

func TestPurgeAndDelete(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		of := fields{"QueueUrl": q, "QueueName": "q"}
		f.send(q, "a", "b")
		f.errorCode("SendMessage", fields{"QueueUrl": q, "MessageBody": "c", "DelaySeconds": 30})
		m := f.receive(q, 1)[0]
		f.wantEqual(f.counts(q), "1 1 1")
		f.wantEqual(f.errorCode("PurgeQueue", of)+f.counts(q)+f.delete(q, m), "0 0 0")
		time.Sleep(59 * time.Second)
		f.wantEqual(bodies(f.receive(q, 1))+f.newProcess().errorCode("PurgeQueue", of), legacy+"PurgeQueueInProgress")
		time.Sleep(time.Second)
		f.wantEqual(f.errorCode("PurgeQueue", of), "")
		f.send(q, "d")
		f.wantEqual(f.errorCode("DeleteQueue", of)+f.errorCode("DeleteQueue", of), noQueue)
		f.wantEqual(f.serve(request("GET", "/v1/topics/q", "")).Code, 404)
		time.Sleep(59 * time.Second)
		f.wantEqual(f.newProcess().errorCode("CreateQueue", of), legacy+"QueueDeletedRecently")
		time.Sleep(time.Second)
		f.wantEqual(f.counts(f.create("q")), "0 0 0")
	})
}

func TestListingsFilterAndPaginate(t *testing.T) {
	simulate(t, func(f *fixture) {
		dead := f.create("dead")
		for i := range 40 {
			f.native("PUT", fmt.Sprint("a2-topic", i), "")
		}
		f.create("a1", "RedrivePolicy", redriveTo("dead", 1))
		f.create("a2", "RedrivePolicy", redriveTo("a1", 1))
		f.create("a3", "RedrivePolicy", redriveTo("dead", 1))
		names := func(urls []string) string { return strings.ReplaceAll(fmt.Sprint(urls), queues, "") }
		for prefix, want := range (texts{"": "[a1 a2][a3 dead]", "a": "[a1 a2][a3]", "A": "[]", "?": "[]"}) {
			got := ""
			for pages := sqs.NewListQueuesPaginator(f, &sqs.ListQueuesInput{QueueNamePrefix: &prefix, MaxResults: new(int32(2))}); pages.HasMorePages(); {
				got += names(must(pages.NextPage(f.Context())).QueueUrls)
			}
			f.wantEqual(got, want)
		}
		f.wantEqual(names(must(f.ListDeadLetterSourceQueues(f.Context(), &sqs.ListDeadLetterSourceQueuesInput{QueueUrl: dead})).QueueUrls), "[a1 a3]")
		got := ""
		for pages := sqs.NewListDeadLetterSourceQueuesPaginator(f, &sqs.ListDeadLetterSourceQueuesInput{QueueUrl: dead, MaxResults: new(int32(1))}); pages.HasMorePages(); {
			got += names(must(pages.NextPage(f.Context())).QueueUrls)
		}
		f.wantEqual(got, "[a1][a3]")
	})
}

func TestTagsAndPermissions(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := must(f.CreateQueue(f.Context(), &sqs.CreateQueueInput{QueueName: new("q"), Tags: texts{"a": "1", "b": "2"}})).QueueUrl
		must(f.TagQueue(f.Context(), &sqs.TagQueueInput{QueueUrl: q, Tags: texts{"a": "", "größe": "3"}}))
		must(f.UntagQueue(f.Context(), &sqs.UntagQueueInput{QueueUrl: q, TagKeys: []string{"b", "absent"}}))
		f.wantEqual(must(f.ListQueueTags(f.Context(), &sqs.ListQueueTagsInput{QueueUrl: q})).Tags, texts{"a": "", "größe": "3"})
		f.wantEqual(f.serve(formRequest("/000000000000/q", "Action=TagQueue&Tags.1.Key=sdk&Tags.1.Value=java")).Code, 200)
		f.wantEqual(f.errorCode("CreateQueue", fields{"QueueName": "q", "tags": texts{"sdk": "java"}}), "")
		f.wantEqual(f.errorCode("CreateQueue", fields{"QueueName": "q", "tags": texts{"sdk": "go"}}), "QueueAlreadyExists")
		grant := &sqs.AddPermissionInput{QueueUrl: q, Label: new("l"), AWSAccountIds: []string{"123456789012"}, Actions: []string{"SendMessage", "*"}}
		must(f.AddPermission(f.Context(), grant))
		f.wantEqual(codeOf(f.AddPermission(f.Context(), grant)), badParameter)
		f.wantContains(f.attributes(q)["Policy"], `"Sid":"l"`, `["SQS:SendMessage","SQS:*"]`, `{"AWS":"arn:aws:iam::123456789012:root"}`, `"Resource":"`+arns+`q"`)
		must(f.RemovePermission(f.Context(), &sqs.RemovePermissionInput{QueueUrl: q, Label: new("l")}))
		f.wantEqual(f.attributes(q)["Policy"], "")
	})
}

func TestCheckQueue(t *testing.T) {
	f, set := &fixture{TB: t}, texts{"FifoQueue": "true", "DelaySeconds": "1"}
	f.wantEqual(sqsapi.CheckQueue("q.fifo", set, nil), nil)
	f.wantContains(fmt.Sprint(sqsapi.CheckQueue("q", set, nil)), "must end with .fifo")
	f.wantContains(fmt.Sprint(sqsapi.CheckQueue("q", texts{"Delay": "1"}, nil)), "Unknown Attribute Delay")
}

func TestKeyReusePeriodIsRemovedWithTheKey(t *testing.T) {
	simulate(t, func(f *fixture) {
		const reuse = "KmsDataKeyReusePeriodSeconds"
		q := f.create("q", "KmsMasterKeyId", "alias/aws/sqs", reuse, "60")
		f.wantEqual(f.setAttribute(q, "KmsMasterKeyId", "alias/aws/other")+f.attributes(q)[reuse], "60")
		f.wantEqual(f.setAttribute(q, "KmsMasterKeyId", "")+f.attributes(q)[reuse], "")
		f.wantEqual(f.setAttribute(q, "KmsMasterKeyId", "alias/aws/sqs")+f.attributes(q)[reuse], "300")
	})
}

func TestRepeatedCreateQueueIgnoresAccountsInPolicies(t *testing.T) {
	simulate(t, func(f *fixture) {
		create := func(source string) string {
			policy := `{"redrivePermission":"byQueue","sourceQueueArns":["arn:aws:sqs:eu-west-1:` + source + `"]}`
			return f.errorCode("CreateQueue", fields{"QueueName": "dead", "Attributes": texts{"RedriveAllowPolicy": policy}})
		}
		f.wantEqual([]string{create("000000000000:a"), create("123456789012:a"), create("123456789012:b")}, []string{"", "", "QueueAlreadyExists"})
	})
}
