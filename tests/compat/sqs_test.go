package compat

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/spillway-mq/spillway/pkg/local"
)

// TestSQSActions calls every action of the SQS API, and compares the fields of the responses with the baseline.
func TestSQSActions(t *testing.T) {
	server := startServer(t, local.Options{})
	var fields []string
	call := func(action, format string, args ...any) map[string]any {
		t.Helper()
		body := send(t, http.MethodPost, server.URL(), fmt.Sprintf(format, args...), "X-Amz-Target", "AmazonSQS."+action)
		var response map[string]any
		if len(body) > 0 {
			must(t, json.Unmarshal(body, &response))
		}
		fields = append(append(fields, action), describeFields(action, response)...)
		return response
	}
	// create returns the QueueUrl member of a request for the new queue, and the queue's ARN.
	create := func(name, attributes string) (member, arn string) {
		member = fmt.Sprintf(`"QueueUrl":%q`, call("CreateQueue", `{"QueueName":%q,"Attributes":{%s}}`, name, attributes)["QueueUrl"])
		all := call("GetQueueAttributes", `{%s,"AttributeNames":["All"]}`, member)["Attributes"].(map[string]any)
		return member, all["QueueArn"].(string)
	}

	fifo, _ := create("jobs.fifo", `"FifoQueue":"true","ContentBasedDeduplication":"true"`)
	const message = `"MessageGroupId":"g","MessageAttributes":{"text":{"DataType":"String","StringValue":"a"},"bytes":{"DataType":"Binary","BinaryValue":"AP8="}}`
	call("SendMessage", `{%s,"MessageBody":"one",%s}`, fifo, message)
	call("SendMessageBatch", `{%s,"Entries":[{"Id":"a","MessageBody":"two",%s}]}`, fifo, message)
	received := call("ReceiveMessage", `{%s,"MaxNumberOfMessages":2,"AttributeNames":["All"],"MessageAttributeNames":["All"]}`, fifo)
	handle := func(i int) any { return received["Messages"].([]any)[i].(map[string]any)["ReceiptHandle"] }
	call("ChangeMessageVisibility", `{%s,"ReceiptHandle":%q,"VisibilityTimeout":600}`, fifo, handle(0))
	call("ChangeMessageVisibilityBatch", `{%s,"Entries":[{"Id":"a","ReceiptHandle":%q,"VisibilityTimeout":600},
		{"Id":"b","ReceiptHandle":"invalid","VisibilityTimeout":600}]}`, fifo, handle(1))
	call("DeleteMessage", `{%s,"ReceiptHandle":%q}`, fifo, handle(0))
	call("DeleteMessageBatch", `{%s,"Entries":[{"Id":"a","ReceiptHandle":%q},{"Id":"b","ReceiptHandle":"invalid"}]}`, fifo, handle(1))

	dead, deadARN := create("dead", "")
	jobs, jobsARN := create("jobs", "")
	policy := fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":3}`, deadARN)
	call("SetQueueAttributes", `{%s,"Attributes":{"RedrivePolicy":%q}}`, jobs, policy)
	call("AddPermission", `{%s,"Label":"l","AWSAccountIds":["123456789012"],"Actions":["SendMessage"]}`, jobs)
	call("GetQueueAttributes", `{%s,"AttributeNames":["All"]}`, jobs)
	call("RemovePermission", `{%s,"Label":"l"}`, jobs)
	call("TagQueue", `{%s,"Tags":{"team":"a"}}`, jobs)
	call("ListQueueTags", `{%s}`, jobs)
	call("UntagQueue", `{%s,"TagKeys":["team"]}`, jobs)
	call("GetQueueUrl", `{"QueueName":"jobs"}`)
	call("ListQueues", `{"MaxResults":1}`)
	call("ListDeadLetterSourceQueues", `{%s}`, dead)

	// At one message a second, the task is still running when it is listed and canceled.
	for range 60 {
		call("SendMessage", `{%s,"MessageBody":"failed"}`, dead)
	}
	task := call("StartMessageMoveTask", `{"SourceArn":%q,"DestinationArn":%q,"MaxNumberOfMessagesPerSecond":1}`, deadARN, jobsARN)
	call("ListMessageMoveTasks", `{"SourceArn":%q}`, deadARN)
	call("CancelMessageMoveTask", `{"TaskHandle":%q}`, task["TaskHandle"])

	call("PurgeQueue", `{%s}`, jobs)
	call("DeleteQueue", `{%s}`, jobs)
	checkBaseline(t, "sqs.txt", fields)
}

// describeFields returns a line with the path and the type of each scalar in a decoded JSON value.
func describeFields(path string, value any) (lines []string) {
	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			lines = append(lines, describeFields(path+"."+name, field)...)
		}
	case []any:
		for _, item := range value {
			lines = append(lines, describeFields(path+"[]", item)...)
		}
	default:
		lines = append(lines, fmt.Sprintf("%s %T", path, value))
	}
	return lines
}
