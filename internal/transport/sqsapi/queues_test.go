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
	simulate(t, func(r *rig) {
		r.create("dead")
		q, created := r.create("q"), fmt.Sprint(time.Now().Unix())
		want := texts{
			"QueueArn": arns + "q", "CreatedTimestamp": created, "LastModifiedTimestamp": created, "DelaySeconds": "0", "VisibilityTimeout": "30",
			"MaximumMessageSize": "1048576", "MessageRetentionPeriod": "345600", "ReceiveMessageWaitTimeSeconds": "0", "SqsManagedSseEnabled": "false",
			"ApproximateNumberOfMessages": "0", "ApproximateNumberOfMessagesNotVisible": "0", "ApproximateNumberOfMessagesDelayed": "0",
		}
		r.equal(r.attributes(q), want)
		time.Sleep(time.Minute)
		want["LastModifiedTimestamp"] = fmt.Sprint(time.Now().Unix())
		for name, value := range (texts{
			"DelaySeconds": "3", "VisibilityTimeout": "0", "MaximumMessageSize": "2048", "MessageRetentionPeriod": "120", "ReceiveMessageWaitTimeSeconds": "4",
			"KmsMasterKeyId": "alias/k", "KmsDataKeyReusePeriodSeconds": "60", "Policy": `{"Statement":[]}`, "RedriveAllowPolicy": `{"redrivePermission":"denyAll"}`,
			"RedrivePolicy": `{"deadLetterTargetArn":"arn:aws-cn:sqs:cn-north-1:123456789012:dead","maxReceiveCount":3}`,
		}) {
			again := fields{"QueueName": "q", "Attributes": texts{name: value}}
			r.equal(r.try("CreateQueue", again), "QueueAlreadyExists")
			r.equal(r.set(q, name, value)+r.try("CreateQueue", again), "")
			want[name] = value
		}
		r.equal(r.create("q", "RedrivePolicy", `{ "maxReceiveCount": "3", "deadLetterTargetArn": "`+arns+`dead" }`), q)
		r.equal(r.restart().attributes(q), want)

		r.own("PATCH", "q/subscriptions/sqs", `{"visibility_timeout":7}`)
		r.own("POST", "dead/rename", `{"to":"failed"}`)
		want["VisibilityTimeout"], want["RedrivePolicy"] = "7", redriveTo("failed", 3)
		r.equal(r.attributes(q), want)
		r.equal(r.set(q, "RedrivePolicy", "")+r.set(q, "SqsManagedSseEnabled", "True"), "")
		r.equal(r.attributes(q)["RedrivePolicy"]+r.attributes(q)["KmsMasterKeyId"], "")
		r.has(fmt.Sprint(r.attributes(r.create("q.fifo"))), "FifoQueue:true", "Deduplication:true", "Scope:queue", "Limit:perQueue")
	})
}

func TestWorkersCreateOneQueueAtOnce(t *testing.T) {
	simulate(t, func(r *rig) {
		var workers sync.WaitGroup
		for range 8 {
			p := r.restart()
			workers.Go(func() { p.send(p.create("q", "VisibilityTimeout", "5"), "a") })
		}
		workers.Wait()
		r.equal(r.counts(new(queues+"q")), "8 0 0")
	})
}

// interrupted calls before ahead of each write.
type interrupted struct {
	meta.Store
	before func()
}

func (s interrupted) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	s.before()
	return s.Store.Apply(ctx, op)
}

func (s interrupted) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.before()
	return s.Store.Transact(ctx, ops)
}

// Bit i of turns says which of two calls makes the i-th write.
func TestRivalCreationsDoNotMix(t *testing.T) {
	for _, topicExists := range []bool{false, true} {
		for turns := range 16 {
			simulate(t, func(r *rig) {
				if topicExists {
					r.own("PUT", "q", "")
				}
				var calls sync.WaitGroup
				var codes [2]string
				gates := []chan struct{}{make(chan struct{}, 4), make(chan struct{}, 4)}
				for i, set := range []texts{{"VisibilityTimeout": "1", "DelaySeconds": "1"}, {"VisibilityTimeout": "2", "MaximumMessageSize": "2000"}} {
					p := r.process(interrupted{r.records, func() { <-gates[i] }}, rest.Deps{})
					calls.Go(func() { codes[i] = p.try("CreateQueue", fields{"QueueName": "q", "Attributes": set}) })
				}
				for i := range 4 {
					time.Sleep(time.Second)
					gates[turns>>i&1] <- struct{}{}
				}
				for _, gate := range gates {
					time.Sleep(time.Second)
					close(gate)
				}
				calls.Wait()
				a := r.attributes(new(queues + "q"))
				r.has("[ QueueAlreadyExists] 1 1 1048576; [QueueAlreadyExists ] 2 0 2000;",
					fmt.Sprintf("%v %s %s %s;", codes, a["VisibilityTimeout"], a["DelaySeconds"], a["MaximumMessageSize"]))
			})
		}
	}
}

func TestQueueOnAnExistingTopicLeavesItsMessages(t *testing.T) {
	simulate(t, func(r *rig) {
		r.own("PUT", "shop.orders", "")
		r.own("POST", "shop.orders/messages", `{"messages":[{"body":"old"}]}`)
		time.Sleep(30 * 24 * time.Hour)
		r.equal(r.try("GetQueueUrl", fields{"QueueName": "shop.orders"}), noQueue)
		q := r.restart().create("shop.orders")
		r.equal(bodies(r.receive(q, 1)), "old")
		r.equal(r.try("SendMessage", fields{"QueueUrl": q, "MessageBody": "a", "DelaySeconds": 9}), "")
		r.equal(r.try("PurgeQueue", fields{"QueueUrl": q})+r.counts(q)+r.try("DeleteQueue", fields{"QueueUrl": q}), "0 0 1")
		r.has(r.own("GET", "shop.orders/messages", ""), `"old"`)

		q = r.create("shared")
		r.own("PUT", "shared/subscriptions/audit", "")
		r.send(q, "seen")
		r.api.NoCooldown = true
		r.equal(r.try("DeleteQueue", fields{"QueueUrl": q})+r.counts(r.create("shared")), "0 0 0")
		r.equal(r.try("PurgeQueue", fields{"QueueUrl": q})+r.try("PurgeQueue", fields{"QueueUrl": q}), "")
		r.has(r.own("POST", "shared/subscriptions/audit/claims", ""), `"seen"`)
	})
}

func TestQueueUnderTheOwnAPIsChanges(t *testing.T) {
	simulate(t, func(r *rig) {
		r.own("PUT", "q", "")
		r.own("PUT", "q/subscriptions/sqs", "")
		q := new(queues + "q")
		r.equal(r.try("SendMessage", fields{"QueueUrl": q, "MessageBody": "a", "DelaySeconds": 1}), unsupported)
		r.send(q, "a", "b")
		m := r.receive(q, 1)[0]
		r.own("POST", "q/rename", `{"to":"new","leave_link":true}`)
		r.equal(r.delete(new(queues+"new"), m)+r.counts(q), "1 0 0")
		r.equal(r.try("DeleteQueue", fields{"QueueUrl": q}), unsupported)
		r.own("POST", "new/pause", "")
		r.equal(bodies(r.receive(q, 1)), "")
		r.own("POST", "new/seal", "")
		r.equal(r.try("SendMessage", fields{"QueueUrl": q, "MessageBody": "a"}), unsupported)
	})
}

func TestPurgeAndDelete(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		of := fields{"QueueUrl": q, "QueueName": "q"}
		r.send(q, "a", "b")
		r.try("SendMessage", fields{"QueueUrl": q, "MessageBody": "c", "DelaySeconds": 30})
		m := r.receive(q, 1)[0]
		r.equal(r.counts(q), "1 1 1")
		r.equal(r.try("PurgeQueue", of)+r.counts(q)+r.delete(q, m), "0 0 0")
		time.Sleep(59 * time.Second)
		r.equal(bodies(r.receive(q, 1))+r.restart().try("PurgeQueue", of), legacy+"PurgeQueueInProgress")
		time.Sleep(time.Second)
		r.equal(r.try("PurgeQueue", of), "")
		r.send(q, "d")
		r.equal(r.try("DeleteQueue", of)+r.try("DeleteQueue", of), noQueue)
		r.equal(r.serve(request("GET", "/v1/topics/q", "")).Code, 404)
		time.Sleep(59 * time.Second)
		r.equal(r.restart().try("CreateQueue", of), legacy+"QueueDeletedRecently")
		time.Sleep(time.Second)
		r.equal(r.counts(r.create("q")), "0 0 0")
	})
}

func TestListings(t *testing.T) {
	simulate(t, func(r *rig) {
		dead := r.create("dead")
		for i := range 40 {
			r.own("PUT", fmt.Sprint("a2-topic", i), "")
		}
		r.create("a1", "RedrivePolicy", redriveTo("dead", 1))
		r.create("a2", "RedrivePolicy", redriveTo("a1", 1))
		r.create("a3", "RedrivePolicy", redriveTo("dead", 1))
		names := func(urls []string) string { return strings.ReplaceAll(fmt.Sprint(urls), queues, "") }
		for prefix, want := range (texts{"": "[a1 a2][a3 dead]", "a": "[a1 a2][a3]", "A": "[]", "?": "[]"}) {
			got := ""
			for pages := sqs.NewListQueuesPaginator(r, &sqs.ListQueuesInput{QueueNamePrefix: &prefix, MaxResults: new(int32(2))}); pages.HasMorePages(); {
				got += names(must(pages.NextPage(r.Context())).QueueUrls)
			}
			r.equal(got, want)
		}
		r.equal(names(must(r.ListDeadLetterSourceQueues(r.Context(), &sqs.ListDeadLetterSourceQueuesInput{QueueUrl: dead})).QueueUrls), "[a1 a3]")
		got := ""
		for pages := sqs.NewListDeadLetterSourceQueuesPaginator(r, &sqs.ListDeadLetterSourceQueuesInput{QueueUrl: dead, MaxResults: new(int32(1))}); pages.HasMorePages(); {
			got += names(must(pages.NextPage(r.Context())).QueueUrls)
		}
		r.equal(got, "[a1][a3]")
	})
}

func TestTagsAndPermissions(t *testing.T) {
	simulate(t, func(r *rig) {
		q := must(r.CreateQueue(r.Context(), &sqs.CreateQueueInput{QueueName: new("q"), Tags: texts{"a": "1", "b": "2"}})).QueueUrl
		must(r.TagQueue(r.Context(), &sqs.TagQueueInput{QueueUrl: q, Tags: texts{"a": "", "größe": "3"}}))
		must(r.UntagQueue(r.Context(), &sqs.UntagQueueInput{QueueUrl: q, TagKeys: []string{"b", "absent"}}))
		r.equal(must(r.ListQueueTags(r.Context(), &sqs.ListQueueTagsInput{QueueUrl: q})).Tags, texts{"a": "", "größe": "3"})
		r.equal(r.serve(formRequest("/000000000000/q", "Action=TagQueue&Tags.1.Key=sdk&Tags.1.Value=java")).Code, 200)
		r.equal(r.try("CreateQueue", fields{"QueueName": "q", "tags": texts{"sdk": "java"}}), "")
		r.equal(r.try("CreateQueue", fields{"QueueName": "q", "tags": texts{"sdk": "go"}}), "QueueAlreadyExists")
		grant := &sqs.AddPermissionInput{QueueUrl: q, Label: new("l"), AWSAccountIds: []string{"123456789012"}, Actions: []string{"SendMessage", "*"}}
		must(r.AddPermission(r.Context(), grant))
		r.equal(codeOf(r.AddPermission(r.Context(), grant)), badParameter)
		r.has(r.attributes(q)["Policy"], `"Sid":"l"`, `["SQS:SendMessage","SQS:*"]`, `{"AWS":"arn:aws:iam::123456789012:root"}`, `"Resource":"`+arns+`q"`)
		must(r.RemovePermission(r.Context(), &sqs.RemovePermissionInput{QueueUrl: q, Label: new("l")}))
		r.equal(r.attributes(q)["Policy"], "")
	})
}

func TestCheckQueue(t *testing.T) {
	r, set := &rig{TB: t}, texts{"FifoQueue": "true", "DelaySeconds": "1"}
	r.equal(sqsapi.CheckQueue("q.fifo", set, nil), nil)
	r.has(fmt.Sprint(sqsapi.CheckQueue("q", set, nil)), "must end with .fifo")
	r.has(fmt.Sprint(sqsapi.CheckQueue("q", texts{"Delay": "1"}, nil)), "Unknown Attribute Delay")
}

func TestKeyReusePeriodIsRemovedWithTheKey(t *testing.T) {
	simulate(t, func(r *rig) {
		const reuse = "KmsDataKeyReusePeriodSeconds"
		q := r.create("q", "KmsMasterKeyId", "alias/k", reuse, "60")
		r.equal(r.set(q, "KmsMasterKeyId", "alias/other")+r.attributes(q)[reuse], "60")
		r.equal(r.set(q, "KmsMasterKeyId", "")+r.attributes(q)[reuse], "")
		r.equal(r.set(q, "KmsMasterKeyId", "alias/k")+r.attributes(q)[reuse], "300")
	})
}
