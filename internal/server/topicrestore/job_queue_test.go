package topicrestore_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestCancelledJobsOfARestoredQueueDoNotRun(t *testing.T) {
	f := newFixture(t)
	f.Must(f.JobQueues.Create(t.Context(), topic, jobqueue.Request{}))
	f.send("m", 3)
	m := f.Topic(topic)
	marks := record.NewCancelMarks(m.Subscriptions[wire.JobQueueSubscription], queue.MessageID{Segment: m.Open[0].ID})
	marks.Requested.Add(1)
	f.PutRecord(marks)
	f.lose()

	f.restore()
	f.wantClean()
	f.Must(f.JobQueues.Open(t.Context(), topic, wire.JobQueueConfig{}))
	f.wantSameDeliveries(wire.JobQueueSubscription, 2)
}

func TestProgressReturns(t *testing.T) {
	const workers = wire.JobQueueSubscription
	f := newFixture(t)
	f.Must(f.JobQueues.Create(t.Context(), topic, jobqueue.Request{}))
	f.send("m", 1)
	f.Claim(topic, workers, 1)
	m := f.Topic(topic)
	f.PutRecord(record.NewJobProgress(m.Subscriptions[workers], queue.MessageID{Segment: m.Open[0].ID}, []byte("7"), queue.Millis(f.Now().UnixMilli())))
	f.lose()

	f.restore()
	f.wantClean()
	f.resume(topic, workers)
	f.Advance(time.Minute)
	claimed, err := f.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: topic, Subscription: workers})
	if err != nil || len(claimed.Deliveries) != 1 || string(claimed.Deliveries[0].Progress) != "7" {
		t.Errorf("got %+v and %v, want one job with the progress 7", claimed.Deliveries, err)
	}
}
