//go:build localstack

package localstack

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const queueARNPrefix = "arn:aws:sqs:" + region + ":" + account + ":"

// redriveBySearch redrives the dead letters whose bodies contain a text. The leader has to read an upload and a batch
// object to find them.
func redriveBySearch(t *testing.T, d *deployment) {
	d.topic(t, "invoices-dead", object{}, object{})
	d.topic(t, "invoices", object{}, object{"max_deliveries": 1, "dead_letter_topic": "invoices-dead"})
	fail := func(n int) {
		var receipts []string
		for _, m := range d.claim(t, "invoices", object{"max_messages": n, "wait": 5}) {
			receipts = append(receipts, m.Receipt)
		}
		got := d.settle(t, "invoices", "release", object{"receipts": receipts, "delay": 0})
		if len(got) != n || slices.ContainsFunc(got, func(r result) bool { return !r.OK }) {
			t.Fatalf("release of %d messages: %+v", n, got)
		}
	}
	const text = "customer 42 "
	want := map[string]string{"upload": text + noise(20_000), "batch": text + noise(20_000)}
	d.produceUpload(t, "invoices", "upload", []byte(want["upload"]))
	d.produce(t, "invoices", object{"key": "batch", "body": want["batch"]})
	fail(len(want))
	// Later dead letters move the first two from the head to a page, which the redrive's transaction checks.
	const others = 2 * queue.RollRefs
	d.produce(t, "invoices", slices.Repeat([]object{{"body": "customer 7"}}, others)...)
	fail(others / 2)
	fail(others / 2)

	var redrive wire.Redrive
	d.call(t, "POST", "/v1/topics/invoices-dead/redrive", object{"filter": object{"search": text}}).into(t, &redrive)
	eventually(t, "the redrive ends", func() bool {
		d.call(t, "GET", "/v1/topics/invoices-dead/redrive/"+redrive.ID, nil).into(t, &redrive)
		return redrive.State != wire.RedriveRunning
	})
	if redrive.State != wire.RedriveDone || redrive.Moved != 2 || redrive.Unmatched != others {
		t.Fatalf("got %+v, want 2 moved and %d unmatched; the leader logged %q", redrive, others, d.loggedErrors(t, d.stack, "Leader"))
	}
	got := map[string]string{}
	for _, m := range d.claim(t, "invoices", object{"max_messages": 10, "wait": 5}) {
		got[m.Key] = m.Body
		if m.Reference != nil {
			got[m.Key] = string(d.download(t, m))
		}
		d.ack(t, "invoices", m)
	}
	if !maps.Equal(got, want) {
		t.Errorf("claimed %.50q, want %.50q", got, want)
	}
}

// mergedSQSBacklog takes a message from a merged object through an SQS consumer, a dead-letter queue and a move task.
// Deleting the queues then frees the object.
func mergedSQSBacklog(t *testing.T, s *resourceEditor) {
	sqs := func(action string, in object, out any) {
		s.sqs(t, "right", "/"+account+"/backlog", action, in).into(t, out)
	}
	const deadARN = queueARNPrefix + "backlog-dead"
	sqs("CreateQueue", object{"QueueName": "backlog-dead"}, &object{})
	sqs("CreateQueue", object{"QueueName": "backlog-retry"}, &object{})
	// CreateQueue would set a retention of at most 14 days, and such topics are not merged.
	s.call(t, "PUT", "/v1/topics/backlog", object{}).into(t, &object{})
	subscription := object{"max_deliveries": 1, "dead_letter_topic": "backlog-dead"}
	s.call(t, "PUT", "/v1/topics/backlog/subscriptions/"+record.SQSSubscription, subscription).into(t, &object{})
	sent := slices.Collect(maps.Values(s.produceAndMerge(t, "backlog")))

	var failed struct{ Messages []struct{ Body string } }
	sqs("ReceiveMessage", object{"VisibilityTimeout": 0}, &failed)
	if len(failed.Messages) != 1 || !slices.ContainsFunc(sent, func(m string) bool { return strings.HasSuffix(m, " "+failed.Messages[0].Body) }) {
		t.Fatalf("received %.100v, want one of the messages that were sent", failed)
	}
	eventually(t, "a later receive moves the message to the dead-letter queue", func() bool {
		sqs("ReceiveMessage", object{"VisibilityTimeout": 600}, &object{})
		return len(s.readAll(t, "backlog-dead")) == 1
	})
	sqs("StartMessageMoveTask", object{"SourceArn": deadARN, "DestinationArn": queueARNPrefix + "backlog-retry"}, &object{})
	eventually(t, "the move task completes", func() bool {
		var tasks struct{ Results []struct{ Status string } }
		sqs("ListMessageMoveTasks", object{"SourceArn": deadARN}, &tasks)
		return len(tasks.Results) == 1 && tasks.Results[0].Status == "COMPLETED"
	})
	if got := s.receive(t, "backlog-retry", 1); !slices.Equal(got, []string{failed.Messages[0].Body}) {
		t.Errorf("moved %.100q, want %.100q", got, failed.Messages[0].Body)
	}

	merged := s.objectOfFirstMessage(t, "backlog-retry")
	if !strings.HasPrefix(merged, "segments/") || len(s.objectKeys(t, merged)) != 1 {
		t.Fatalf("the message is stored in %q, want a merged object", merged)
	}
	s.deleteTopics(t, "backlog", "backlog-dead", "backlog-retry")
	s.compactUntilDeleted(t, merged)
}

// objectOfFirstMessage returns the key of the object that holds a topic's first message, which was moved there. The object has
// messages of the source too, so a claim must not reveal it.
func (s *resourceEditor) objectOfFirstMessage(t *testing.T, topic string) string {
	t.Helper()
	s.call(t, "PUT", "/v1/topics/"+topic+"/subscriptions/s", object{"start": "earliest"}).into(t, &object{})
	got := s.claim(t, topic, object{"max_messages": 1, "deliver": "reference", "wait": 5})
	if len(got) != 1 || got[0].Reference != nil {
		t.Fatalf("claimed %.100v, want one message inline", got)
	}
	id, err := queue.ParseMessageID(got[0].ID)
	done[any](t)(nil, err)
	item, err := dynamometa.New(s.dynamodb, s.TableName, dynamometa.Options{}).Get(t.Context(), record.HeadKey(id.Segment))
	head, ok := item.Record.(*record.Head)
	if err != nil || !ok || len(head.Tail) == 0 {
		t.Fatalf("read the head %+v, %v; want one with the message's ref", item, err)
	}
	return head.Tail[0].Object
}
