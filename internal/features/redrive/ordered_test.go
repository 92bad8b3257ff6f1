package redrive_test

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// fillFIFO makes "dead" a FIFO queue with count messages, whose bodies are their offsets. Each of the groups has every
// groups-th message, and every third message has the header "kind".
func (f *fixture) fillFIFO(count, groups int) {
	f.Subscribe("dead", record.SQSSubscription, topics.SubscriptionConfig{Ordering: record.OrderingKey, Fair: true})
	for i := 0; i < count; {
		var messages []produce.Message
		for ; i < count && len(messages) < groups; i++ {
			messages = append(messages, produce.Message{Key: fmt.Append(nil, "g", i%groups), Body: fmt.Append(nil, i)})
			if i%3 == 0 {
				messages[len(messages)-1].Headers = map[string]string{"kind": "third"}
			}
		}
		f.Send("dead", messages...)
	}
}

// wantDrainedInOrder consumes the queue, and checks that it has count messages and delivers each group in order.
func (f *fixture) wantDrainedInOrder(count int) {
	f.T.Helper()
	next, got := make(map[string]int), 0
	for {
		claimed, err := f.Consume.Claim(f.T.Context(), consume.ClaimRequest{
			Topic: "dead", Subscription: record.SQSSubscription, MaxMessages: 100, FIFO: true,
		})
		f.Must(err)
		if len(claimed.Deliveries) == 0 {
			break
		}
		var receipts []queue.Receipt
		for i := range claimed.Deliveries {
			for m, err := range framing.FromDelivery(&claimed.Deliveries[i]).Messages() {
				f.Must(err)
				n, _ := strconv.Atoi(string(m.Body))
				if n < next[string(m.Key)] {
					f.T.Fatalf("message %d of group %s came after %d", n, m.Key, next[string(m.Key)]-1)
				}
				next[string(m.Key)], got, receipts = n+1, got+1, append(receipts, m.Receipt)
			}
		}
		f.Ack("dead", record.SQSSubscription, receipts...)
	}
	if got != count {
		f.T.Errorf("got %d messages, want %d", got, count)
	}
}

func TestRedriveByIDFromAFIFOQueueDoesNotTouchEarlierMessages(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.fillFIFO(2000, 200)
		cfg := byID(f.id(1999), f.id(1500))
		cfg.To = "orders"
		f.redrive(cfg, "done, moved 2, skipped 0")
		claimed := f.Claim("dead", record.SQSSubscription, 10)
		cursor := f.QueryAll(record.CursorPK(f.Topic("dead").Subscriptions[record.SQSSubscription].ID, f.Topic("dead").Open[0].ID))
		if len(claimed.Deliveries) == 0 || len(cursor) != 1 {
			f.T.Errorf("got %d deliveries and a cursor of %d records, want some deliveries and one record", len(claimed.Deliveries), len(cursor))
		}
	})
}

// The messages that stay take more ranges than a cursor's first record may hold, so some of them move to chains.
func TestFilteredRedriveFromAFIFOQueueKeepsCountsAndOrder(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		f.fillFIFO(900, 20)
		cfg := record.RedriveConfig{To: "orders", Filter: record.RedriveFilter{Headers: f.filter("kind=third").Headers}}
		started, _, err := f.Redrive.Start(f.T.Context(), "dead", cfg)
		f.Must(err)
		f.Must(f.Redrive.Run(f.T.Context()))
		end, err := f.Redrive.Get(f.T.Context(), "dead", started.ID)
		if err != nil || end.Moved != 300 || end.Unmatched != 600 || end.Skipped != 0 {
			f.T.Fatalf("got %+v and error %v, want 300 moved and 600 unmatched", end, err)
		}
		f.wantDrainedInOrder(600)
	})
}

func TestRepeatedRedrivesByIDKeepTheCursorSmall_Slow(t *testing.T) {
	withDeadLetterTopic(t, func(f *fixture) {
		const count, redrives, each = 4000, 6, 100
		f.fillFIFO(count, 50)
		for r := range redrives {
			cfg := record.RedriveConfig{To: "orders"}
			for i := range each {
				cfg.Filter.IDs = append(cfg.Filter.IDs, f.id(queue.Offset(count-1-3*(r*each+i))))
			}
			f.redrive(cfg, "done, moved 100, skipped 0")
		}
		item, err := f.Records.Get(f.T.Context(), record.CursorKey(f.Topic("dead").Subscriptions[record.SQSSubscription].ID, f.Topic("dead").Open[0].ID))
		f.Must(err)
		if first, _ := item.Record.(*record.Cursor); len(first.Retries) > redrives*each/2 {
			f.T.Errorf("the first record has %d retries, want at most %d", len(first.Retries), redrives*each/2)
		}
		f.wantDrainedInOrder(count - redrives*each)
	})
}
