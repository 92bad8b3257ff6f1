package standby

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/snsmsg"
)

const queueARN = "arn:aws:sqs:us-east-1:000000000000:q"

var createQueue = call("sqs:CreateQueue", `{"QueueName":"q"}`)

// onQueue returns an action on the queue that was created last. fields is empty, or begins with a comma.
func onQueue(action, fields string) request {
	return call("sqs:"+action, `{"QueueUrl":"{QueueUrl}"`+fields+`}`)
}

func sqsCases() []testCase {
	var (
		createFIFO = call("sqs:CreateQueue", `{"QueueName":"q.fifo","Attributes":{"FifoQueue":"true"}}`)
		send       = onQueue("SendMessage", `,"MessageBody":"a"`)
		tag        = onQueue("TagQueue", `,"Tags":{"team":"shop"}`)
		permit     = onQueue("AddPermission", `,"Label":"l","AWSAccountIds":["000000000000"],"Actions":["*"]`)
		source     = call("sqs:CreateQueue", `{"QueueName":"source","Attributes":{
			"RedrivePolicy":"{\"deadLetterTargetArn\":\"`+queueARN+`\",\"maxReceiveCount\":3}"}}`)
		move = call("sqs:StartMessageMoveTask", `{"SourceArn":"`+queueARN+`"}`)
	)
	return slices.Concat(
		sqsMessageCases("standard", createQueue, `,"MessageBody":"a"`),
		sqsMessageCases("FIFO", createFIFO, `,"MessageBody":"a","MessageGroupId":"g","MessageDeduplicationId":"d"`),
		[]testCase{
			{request: onQueue("SendMessage", `,"MessageBody":"a","DelaySeconds":600`), variant: "delayed", prepare: after(createQueue), frequent: true},
			{request: createQueue},
			{request: onQueue("DeleteQueue", ""), prepare: after(createQueue)},
			{request: onQueue("PurgeQueue", ""), prepare: after(createQueue, send)},
			{request: onQueue("SetQueueAttributes", `,"Attributes":{"VisibilityTimeout":"7","DelaySeconds":"5"}`), prepare: after(createQueue)},
			{request: tag, prepare: after(createQueue)},
			{request: onQueue("UntagQueue", `,"TagKeys":["team"]`), prepare: after(createQueue, tag)},
			{request: permit, prepare: after(createQueue)},
			{request: onQueue("RemovePermission", `,"Label":"l"`), prepare: after(createQueue, permit)},
			{request: move, prepare: after(createQueue, send, source)},
			{request: call("sqs:CancelMessageMoveTask", `{"TaskHandle":"{TaskHandle}"}`), prepare: after(createQueue, send, source, move)},
		})
}

// sqsMessageCases returns the cases that send, receive and settle a message of one kind of queue.
func sqsMessageCases(kind string, create request, message string) []testCase {
	const handle = `,"ReceiptHandle":"{ReceiptHandle}"`
	send, receive := onQueue("SendMessage", message), onQueue("ReceiveMessage", `,"VisibilityTimeout":600`)
	cases := frequent("ReceiptHandle", []testCase{
		{request: receive, variant: kind, prepare: after(create, send)},
		{request: onQueue("ReceiveMessage", `,"ReceiveRequestAttemptId":"a"`), variant: kind + " with an attempt ID", prepare: after(create, send)},
	})
	add := func(action, variant, fields string, prepare func(*fixture)) {
		single := testCase{request: onQueue(action, fields), variant: kind + variant, prepare: prepare, frequent: true}
		batch := single
		batch.request, batch.success = onQueue(action+"Batch", `,"Entries":[{"Id":"1"`+fields+`}]`), `"Successful":[{`
		cases = append(cases, single, batch)
	}
	received := after(create, send, receive)
	add("SendMessage", "", message, after(create))
	add("DeleteMessage", "", handle, received)
	add("ChangeMessageVisibility", "", handle+`,"VisibilityTimeout":900`, received)
	add("ChangeMessageVisibility", " to zero", handle+`,"VisibilityTimeout":0`, received)
	if kind == "standard" {
		add("DeleteMessage", " with an old handle", handle, func(f *fixture) {
			received(f)
			old := f.values["ReceiptHandle"]
			f.Advance(time.Hour)
			f.run(receive)
			f.values["ReceiptHandle"] = old
		})
	}
	return cases
}

func snsCases() []testCase {
	const (
		topic, resource, subscription = "TopicArn={TopicArn}", "ResourceArn={TopicArn}", "SubscriptionArn={SubscriptionArn}"

		entry    = "&PublishBatchRequestEntries.member.1."
		batch    = topic + entry + "Id=1" + entry + "Message=a"
		endpoint = "https://example.invalid/" // never called, because no dispatcher runs
	)
	var (
		create        = call("sns:CreateTopic", "Name=t")
		createFIFO    = call("sns:CreateTopic", "Name=t.fifo&Attributes.entry.1.key=FifoTopic&Attributes.entry.1.value=true")
		tag           = call("sns:TagResource", resource+"&Tags.member.1.Key=team&Tags.member.1.Value=shop")
		permit        = call("sns:AddPermission", topic+"&Label=l&AWSAccountId.member.1=000000000000&ActionName.member.1=Publish")
		subscribe     = call("sns:Subscribe", topic+"&Protocol=sqs&Endpoint="+queueARN)
		subscribeHTTP = call("sns:Subscribe", topic+"&Protocol=https&ReturnSubscriptionArn=true&Endpoint="+endpoint)
		unsubscribe   = call("sns:Unsubscribe", subscription)
		subscribed    = after(create, createQueue, subscribe)
	)
	pending := func(f *fixture) {
		f.run(create, subscribeHTTP)
		signer, err := new(snsmsg.Keyring).LoadOrCreate(f.t.Context(), f.store, f.Stores.IDs)
		f.Must(err)
		m := f.Topic(snsapi.NativeName("t"))
		trigger := m.Subscriptions[snsapi.SubscriptionName("https", endpoint)].Trigger
		f.values["Token"] = signer.ConfirmationToken(trigger)
		f.values["RestoreToken"] = signer.RestoreToken(m.ID(), trigger.SNS, trigger.Modified.Add(time.Hour))
	}
	removed := func(f *fixture) {
		pending(f)
		f.run(unsubscribe)
	}
	return append(frequent("<MessageId>", []testCase{
		{request: call("sns:Publish", topic+"&Message=a"), prepare: subscribed},
		{request: call("sns:Publish", topic+"&Message=a&MessageGroupId=g&MessageDeduplicationId=d"), variant: "FIFO", prepare: after(createFIFO)},
		{request: call("sns:PublishBatch", batch), prepare: subscribed},
		{request: call("sns:PublishBatch", batch+entry+"MessageGroupId=g"+entry+"MessageDeduplicationId=d"), variant: "FIFO", prepare: after(createFIFO)},
	}), []testCase{
		{request: create},
		{request: call("sns:DeleteTopic", topic), prepare: subscribed},
		{request: call("sns:SetTopicAttributes", topic+"&AttributeName=DisplayName&AttributeValue=Shop"), prepare: after(create)},
		{request: permit, prepare: after(create)},
		{request: call("sns:RemovePermission", topic+"&Label=l"), prepare: after(create, permit)},
		{request: tag, prepare: after(create)},
		{request: call("sns:UntagResource", resource+"&TagKeys.member.1=team"), prepare: after(create, tag)},
		{request: subscribe, variant: "queue", prepare: after(create, createQueue)},
		{request: subscribeHTTP, variant: "HTTP", prepare: after(create)},
		{request: call("sns:ConfirmSubscription", topic+"&Token={Token}"), prepare: pending},
		{request: call("sns:ConfirmSubscription", topic+"&Token={RestoreToken}"), variant: "restore", prepare: removed},
		{request: unsubscribe, prepare: subscribed},
		{request: call("sns:SetSubscriptionAttributes", subscription+"&AttributeName=RawMessageDelivery&AttributeValue=true"), prepare: subscribed},
	}...)
}
