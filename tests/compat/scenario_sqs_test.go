package compat

import "time"

// queues has a FIFO queue of the SQS API. The repeated receive attempt pins ids, sequence numbers, receipt handles and both ways
// to store attributes.
func (s *scenario) queues() {
	again := func(action, body string) {
		s.again("POST /000000000000/jobs.fifo", body, "X-Amz-Target", "AmazonSQS."+action)
	}
	again("CreateQueue", `{"QueueName":"jobs.fifo","tags":{"team":"a"},
		"Attributes":{"FifoQueue":"true","ContentBasedDeduplication":"true","VisibilityTimeout":"40000"}}`)
	again("SendMessageBatch", `{"Entries":[
		{"Id":"a","MessageBody":"one","MessageGroupId":"g","MessageAttributes":{"b":{"DataType":"Binary.png","BinaryValue":"AP8="}}},
		{"Id":"b","MessageBody":"two","MessageGroupId":"g","MessageAttributes":{"spillway-redrive-n":{"DataType":"Number","StringValue":"7"}}}]}`)
	again("ReceiveMessage", `{"ReceiveRequestAttemptId":"1","MaxNumberOfMessages":10,"AttributeNames":["All"],"MessageAttributeNames":["All"]}`)
	again("GetQueueAttributes", `{"AttributeNames":["All"]}`)
	again("ListQueueTags", "{}")

	// A purge and a change of scope leave their times among the stored attributes. The last send stays a duplicate of itself.
	const purged, target = "POST /000000000000/purged.fifo", "X-Amz-Target"
	const send = `{"MessageBody":"one","MessageGroupId":"g","MessageDeduplicationId":"id"}`
	s.do(purged, `{"QueueName":"purged.fifo","Attributes":{"FifoQueue":"true"}}`, target, "AmazonSQS.CreateQueue")
	s.do(purged, send, target, "AmazonSQS.SendMessage")
	s.do(purged, "{}", target, "AmazonSQS.PurgeQueue")
	s.sleep(time.Millisecond)
	s.again(purged, send, target, "AmazonSQS.SendMessage")
	s.do(purged, `{"Attributes":{"DeduplicationScope":"messageGroup"}}`, target, "AmazonSQS.SetQueueAttributes")
}
