package topicrestore_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The deployment still has the trigger's state, whose bound is too low for the claims in the backup.
func TestAsynchronousTriggerReturnsWithoutItsBoundOfJobs(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic, topics.Config{})
	f.Subscribe(topic, "jobs", topics.SubscriptionConfig{})
	original := &record.Trigger{ID: f.IDs.ID(), TriggerConfig: trigger.Config{Function: "f", Mode: queue.TriggerAsync, JobTimeout: time.Hour, Concurrency: 2}}
	f.Must(f.Topics.SetTrigger(t.Context(), f.Topic(topic), "jobs", func(*record.Trigger) *record.Trigger { return original }))
	f.PutRecord(&record.TriggerState{Trigger: original.ID, Expires: f.Millis().Add(trigger.StateTTL), Jobs: record.TriggerJobs{Counted: true}})
	f.lose()

	f.restore()
	got := f.Topic(topic).Subscriptions["jobs"].Trigger
	if got.TriggerConfig != original.TriggerConfig {
		t.Errorf("config = %+v, want %+v", got.TriggerConfig, original.TriggerConfig)
	}
	if state, err := f.Records.Get(t.Context(), record.TriggerStateKey(got.ID)); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("state = %+v, %v, want none, so that the next dispatcher counts the jobs", state.Record, err)
	}
	f.wantClean()
}
