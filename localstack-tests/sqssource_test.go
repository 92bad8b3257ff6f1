//go:build localstack

package localstack

import (
	"crypto/rand"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// sourceFunction is the construct ID of the function that TestSQSSource deploys.
const sourceFunction = "SourceordersFunction"

// TestSQSSource deploys a FIFO queue as the source of a topic. The topic is missing at first, so the messages must
// survive a failed delivery. Then the bucket's response to a write is lost.
func TestSQSSource(t *testing.T) {
	w := newDeployer(t)
	sqs := func(action string, in object, out any) {
		w.service(t, "sqs", "POST", "/", "AmazonSQS."+action, in, out)
	}
	var queue struct{ QueueURL string }
	sqs("CreateQueue", object{"QueueName": "source.fifo", "Attributes": object{"FifoQueue": "true", "VisibilityTimeout": "25"}}, &queue)
	// With a longer stack name the role's name would be truncated, and stableName would not recognize it.
	d := w.deploy(t, "Inbox", "sqsSources=orders="+queueARNPrefix+"source.fifo", "forwardAdmins=*")
	s := newResourceEditor(t, d)
	granted := grantedRights{}
	granted.add(t, d)
	maps.DeleteFunc(granted, func(_ access, name string) bool { return !strings.HasPrefix(name, sourceFunction+" ") })
	p, _, restore := d.behind(t, sourceFunction)
	defer restore()
	p.loseFirstPutResponse()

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
	log := func() string { return strings.Join(d.logs(t, d.stack, sourceFunction), "\n") }
	eventually(t, "the function reports the missing topic", func() bool { return strings.Contains(log(), `"Problems":1`) })

	d.topic(t, "orders", object{"dedup_window": 300}, object{"ordering": "key"})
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
	if keys := s.objectKeys(t, "batches/"); len(keys) != 1 {
		t.Errorf("got the objects %q, want one: the function should recognize its write after the lost response", keys)
	}
	t.Run("a trigger and a split", func(t *testing.T) { sourceUnderLoad(t, d, queue.QueueURL, granted) })

	s.tick(t) // the doctor expects a recent run of the leader
	// Emulators ignore this part of the template.
	s.lifecycle(t, 0)
	if found := newProgram(t, w, d).diagnose(t, 0, "--stack", d.stack); len(found) != 0 {
		t.Errorf("the doctor reports: %v", found)
	}
	checkRightsAreUsed(t, granted, unusedSourceRights())
}

// sourceUnderLoad sends messages until the source function has woken the leader and the topic has split, and checks that a
// trigger forwards all of them.
func sourceUnderLoad(t *testing.T, d *deployment, queueURL string, granted grantedRights) {
	d.topic(t, "copies", object{}, object{})
	d.call(t, "PUT", "/v1/topics/orders/subscriptions/s/trigger", object{"forward": object{"topic": "copies"}}).into(t, &object{})
	d.call(t, "PATCH", "/v1/topics/orders", object{"scaling": object{"target_bytes_per_second": 1}}).into(t, &object{})
	sent := len(d.readAll(t, "orders"))
	forwarded := func() bool { return len(d.readAll(t, "copies")) == sent }
	// After this the dispatcher stops, so the source function has to wake it.
	eventually(t, "the backlog is forwarded", forwarded)
	eventually(t, "a wake-up of the leader and a split", func() bool {
		var entries []object
		for range 10 {
			// Each message of a group is a separate commit, and a producer needs several commits to measure the load.
			id, group := strconv.Itoa(sent), strconv.Itoa(sent/5)
			entries = append(entries, object{"Id": id, "MessageBody": noise(100), "MessageGroupId": group, "MessageDeduplicationId": id})
			sent++
		}
		d.service(t, "sqs", "POST", "/", "AmazonSQS.SendMessageBatch", object{"QueueUrl": queueURL, "Entries": entries}, &object{})
		var open struct{ Segments []object }
		d.call(t, "GET", "/v1/topics/orders/segments?state=open", nil).into(t, &open)
		// A scheduled run of the leader can split the topic before the source function has asked for that.
		return len(open.Segments) > 1 && !granted.isUnused(t, sourceFunction+" lambda:InvokeFunction function:Leader")
	})
	eventually(t, "every message is forwarded", forwarded)
}

// loseFirstPutResponse lets the next write of an object take effect, and closes its connection without a response.
func (p *proxy) loseFirstPutResponse() {
	lost, released := false, make(chan struct{})
	close(released)
	p.set(func(_ int, r *http.Request) verdict {
		if lost || r.Method != http.MethodPut {
			return verdict{}
		}
		lost = true
		return verdict{done: true, held: make(chan struct{}), release: released}
	})
}
