//go:build localstack

package localstack

import (
	"crypto/rand"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// TestSQSSource deploys a FIFO queue as the source of a topic. The topic is missing at first, so the messages must
// survive a failed delivery.
func TestSQSSource(t *testing.T) {
	w := newDeployer(t)
	sqs := func(action string, in object, out any) {
		w.service(t, "sqs", "POST", "/", "AmazonSQS."+action, in, out)
	}
	var queue struct{ QueueURL string }
	sqs("CreateQueue", object{"QueueName": "source.fifo", "Attributes": object{"FifoQueue": "true", "VisibilityTimeout": "25"}}, &queue)
	d := w.deploy(t, "SpillwayInbox", "sqsSources=orders=arn:aws:sqs:"+region+":"+account+":source.fifo")

	var large strings.Builder // goes to the bucket
	for range 2000 {
		large.WriteString(rand.Text())
	}
	bodies := []string{"private payload", large.String(), "last"}
	var entries []object
	for i, body := range bodies {
		entries = append(entries, object{
			"Id": strconv.Itoa(i), "MessageBody": body, "MessageGroupId": "g", "MessageDeduplicationId": strconv.Itoa(i),
			"MessageAttributes": object{
				"color": object{"DataType": "String", "StringValue": "red"},
				"raw":   object{"DataType": "Binary", "BinaryValue": []byte{0, 255}},
			},
		})
	}
	sqs("SendMessageBatch", object{"QueueUrl": queue.QueueURL, "Entries": entries}, &object{})
	log := func() string { return strings.Join(d.logs(t, d.stack, "SourceordersFunction"), "\n") }
	eventually(t, "the function reports the missing topic", func() bool { return strings.Contains(log(), `"Problems":1`) })

	d.topic(t, "orders", object{"dedup_window": 300}, object{})
	within(t, 2*time.Minute, "the queue is empty", func() bool {
		var status struct{ Attributes map[string]string }
		sqs("GetQueueAttributes", object{"QueueUrl": queue.QueueURL, "AttributeNames": []string{"All"}}, &status)
		return status.Attributes["ApproximateNumberOfMessages"] == "0" && status.Attributes["ApproximateNumberOfMessagesNotVisible"] == "0"
	})
	var stored struct{ Messages []message }
	d.call(t, "GET", "/v1/topics/orders/messages", nil).into(t, &stored)
	if !slices.EqualFunc(stored.Messages, bodies, func(m message, body string) bool {
		return m.Body == body && m.Key == "g" && m.Headers["color"] == "red" && m.Headers["raw"] == "AP8="
	}) {
		t.Errorf("stored %.60v; log:\n%s", stored.Messages, log())
	}
	if strings.Contains(log(), bodies[0]) {
		t.Errorf("the log contains a payload:\n%s", log())
	}

	within(t, 150*time.Second, "a run of the leader, which the doctor expects", func() bool { return len(d.runs(t, d.stack, "Leader")) > 0 })
	// Emulators ignore these parts of the template.
	s := newResourceEditor(t, d)
	s.ttl(t, true)
	s.recovery(t, true)
	s.lifecycle(t, 0)
	s.resetAlarms(t)
	if found := newProgram(t, w, d).diagnose(t, 0, "--stack", d.stack); len(found) != 0 {
		t.Errorf("the doctor reports: %v", found)
	}
}
