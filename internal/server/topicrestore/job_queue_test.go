package topicrestore_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestCancelledJobsOfARestoredQueueDoNotRun(t *testing.T) {
	f := newFixture(t)
	f.Must(f.Topics.CreateJobQueue(t.Context(), topic, topics.JobQueueRequest{}))
	f.send("m", 3)
	m := f.Topic(topic)
	marks := record.NewCancelMarks(m.Subscriptions[wire.JobQueueSubscription], queue.MessageID{Segment: m.Open[0].ID})
	marks.Requested.Add(1)
	f.PutRecord(marks)
	f.lose()

	f.restore()
	f.wantClean()
	f.Must(f.Topics.OpenJobQueue(t.Context(), topic, wire.JobQueueConfig{}))
	f.wantSameDeliveries(wire.JobQueueSubscription, 2)
}
