package topicrestore_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The subscribers of an SNS topic share a position, and their own cursors stay where they joined.
func TestMemberOfACursorGroupReturnsAtItsPosition(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic(topic+record.SNSSuffix, topics.Config{SNS: &record.SNSTopic{Tags: map[string]string{"a": "b"}}})
	f.Must(f.Topics.Rename(t.Context(), topic+record.SNSSuffix, topic, false))
	f.Subscribe(topic, "member", topics.SubscriptionConfig{})
	f.send("m", 10)
	m := f.Topic(topic)
	trigger := &record.Trigger{ID: f.IDs.ID(), Confirmed: true}
	trigger.SNS = record.SNSSubscription{Protocol: "https", Endpoint: "https://example.test/hook", FilterPolicy: `{"a":["b"]}`}
	f.Must(f.Topics.SetTrigger(t.Context(), m, "member", func(*record.Trigger) *record.Trigger { return trigger }))
	cursor := &record.Cursor{Subscription: m.Subscriptions["member"].ID, Segment: m.Open[0].ID}
	f.PutRecord(cursor)
	groups := cursorgroup.New(f.Records, f.IDs)
	group, err := groups.Read(t.Context(), cursor.Segment)
	f.Must(err)
	group, err = groups.Change(t.Context(), group, []record.ClaimUpdate{cursor.JoinGroup()}, nil)
	f.Must(err)
	advance, _ := groups.Advance(group, cursorgroup.AllMembers, 7, f.Millis())
	f.Must(f.Records.Apply(t.Context(), advance))
	f.lose()

	f.restore()
	got := f.Topic(topic).Subscriptions["member"].Trigger
	if got.ID == trigger.ID || got.TriggerConfig != trigger.TriggerConfig || !got.Confirmed {
		t.Errorf("trigger = %+v, want %+v with a new ID", got, trigger)
	}
	f.wantClean()
	f.wantSameDeliveries("member", 3)
}

func TestDistributedMessagesReturn(t *testing.T) {
	for state, shard := range map[record.DistributionState]string{
		record.DistributionWritten: string(record.ShardAt(3)), record.DistributionSorting: string(record.ShardAt(3)), record.DistributionUnsharded: "",
	} {
		t.Run(fmt.Sprint("state ", state), func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic(topic, topics.Config{})
			f.Subscribe(topic, "all", topics.SubscriptionConfig{})
			f.send("m", 10)
			m, now := f.Topic(topic), f.Millis()
			root := record.Cursor{Subscription: m.Subscriptions["all"].ID, Segment: m.Open[0].ID, Committed: 8, Next: 8}
			leaf := root
			root.Leaves = record.Leaves{Version: 1, End: 8, Distribution: record.Distribution{State: state, At: now}}
			leaf.Leaf, leaf.Committed = fmt.Sprintf("%016x%s", 3, shard), 3
			leaf.Retries = []record.Retry{{OffsetRange: record.OffsetRange{Lo: queue.Offset(3), Hi: 8}, NotBefore: now}}
			f.PutRecord(&root)
			f.PutRecord(&leaf)
			f.PutRecord(record.NewLeafDue(&leaf, now))
			f.PutRecord(&record.KeyList{Subscription: root.Subscription, Segment: root.Segment, Keys: []record.KeyHash{1}, Expires: now.Add(time.Hour)})
			f.lose()

			f.restore()
			f.wantClean()
			f.wantSameDeliveries("all", 7)
		})
	}
}
