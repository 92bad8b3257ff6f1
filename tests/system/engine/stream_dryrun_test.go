package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// These tests compare each dry run with what the real operation then does.

func (fx *streamFixture) wantNoWrites(dryRun func() error) {
	fx.T.Helper()
	if cost := fx.Count(func() { fx.Must(dryRun()) }).Total(); cost.WriteUnits+cost.Puts > 0 {
		fx.T.Errorf("the dry run wrote to a store: %+v", cost)
	}
}

// withHistory runs test on a topic and on its fork. Each has been split and merged, has 12 messages from each of the last
// 7 hours, and has a subscription "s" with finished and claimed messages. "link" leads to it.
func withHistory(t *testing.T, bodySize int, test func(fx *streamFixture, topic string, sent []message)) {
	for _, topic := range []string{"t", "fork"} {
		t.Run(topic, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				fx := newStreamFixture(t)
				fx.bodySize = bodySize
				fx.CreateTopic("t", topics.Config{Delays: wire.DelaysAllowed, MaxDelay: time.Hour})
				var sent []message
				for i := range 6 {
					sent = append(sent, fx.send("t", 4)...)
					fx.reshape("t", i)
					fx.Advance(time.Hour)
				}
				fx.Must(fx.Topics.Fork(t.Context(), "t", "fork", latest()))
				fx.Must(fx.Topics.Link(t.Context(), "link", topic))
				sent = append(sent, fx.send(topic, 4)...)
				fx.Subscribe(topic, "s", topics.SubscriptionConfig{Ordering: record.OrderingKey}) // claims the oldest messages
				fx.Ack(topic, "s", testsys.Receipts(fx.Claim(topic, "s", 6))...)
				fx.Claim(topic, "s", 2)
				fx.Ack(topic, "s", testsys.Receipts(fx.Claim(topic, "s", 2))...)
				test(fx, topic, sent)
			})
		})
	}
}

func TestDryRunOfTruncationAndPurge(t *testing.T) {
	withHistory(t, defaultBodySize, func(fx *streamFixture, topic string, sent []message) {
		ctx := fx.T.Context()
		var want record.Dropped
		for _, before := range []topics.Start{{}, sent[20].time(), sent[5].time(), sent[45].position()} {
			fx.wantNoWrites(func() (err error) {
				want, err = fx.Topics.DryRunTruncate(ctx, topic, before)
				return err
			})
			old := fx.Status(topic)
			fx.Must(fx.Topics.Truncate(ctx, topic, before))
			if now := fx.Status(topic); old.Messages-now.Messages != want.Messages || old.Bytes-now.Bytes != want.Bytes {
				fx.T.Errorf("before %+v: predicted %+v, but %d of %d messages are left", before, want, now.Messages, old.Messages)
			}
		}
		fx.Send(topic, produce.Message{Delay: time.Minute, HasDelay: true})
		var delayed int
		fx.wantNoWrites(func() (err error) {
			want, delayed, _, err = fx.Delay.DryRunPurge(ctx, topic)
			return err
		})
		if got, _, err := fx.Delay.Purge(ctx, topic); err != nil || delayed != 1 || got != want.Messages+1 {
			fx.T.Errorf("predicted %d stored and %d delayed messages, but purged %d: %v", want.Messages, delayed, got, err)
		}
		if err := errOf(fx.Delay.DryRunPurge(ctx, "link")); !queue.Is(err, queue.KindInvalid) {
			fx.T.Errorf("got %v for a link, want the error of a purge", err)
		}
	})
}

func TestDryRunOfSeek(t *testing.T) {
	withHistory(t, defaultBodySize, func(fx *streamFixture, topic string, sent []message) {
		ctx := fx.T.Context()
		total := func(st backlog.Status, err error) uint64 {
			fx.Must(err)
			return st.Ready + st.InFlight + st.Delayed
		}
		for _, to := range []topics.Start{sent[77].position(), {}, sent[30].time(), sent[16].position(), latest()} {
			var skipped, remaining uint64 // the messages in flight before the position remain
			fx.wantNoWrites(func() error {
				m, moved, err := fx.Topics.DryRunSeek(ctx, "link", "s", to)
				if err == nil {
					passed, err := fx.Backlog.SkippedBy(ctx, m, moved)
					skipped = total(passed, err) - passed.InFlight
					remaining = total(fx.Backlog.StatusOf(ctx, m, moved, backlog.StatusReads)) + passed.InFlight
				}
				return err
			})
			before := total(fx.Backlog.Status(ctx, topic, "s"))
			fx.Must(fx.Topics.Seek(ctx, "link", "s", to))
			if after := total(fx.Backlog.Status(ctx, topic, "s")); remaining != after || skipped != before-min(before, after) {
				fx.T.Errorf("to %+v: predicted %d skipped and %d remaining, but went from %d to %d", to, skipped, remaining, before, after)
			}
		}
	})
}

func TestDryRunOfRetention(t *testing.T) {
	withHistory(t, 25_000, func(fx *streamFixture, topic string, _ []message) {
		ctx := fx.T.Context()
		predict := func(limits wire.Retention) (loss compact.Loss) {
			fx.wantNoWrites(func() error {
				m, updated, err := fx.Topics.DryRunUpdate(ctx, "link", &wire.TopicPatch{Retention: &limits})
				if err == nil {
					loss, err = fx.Compact.DryRunRetention(ctx, m.Topic, updated.Config.Retention)
				}
				return err
			})
			return loss
		}
		unread := func() uint64 {
			retained, err := fx.Catalog.Retained(ctx, fx.Topic(topic))
			fx.Must(err)
			return retained.Unread["s"]
		}
		for i, limits := range []wire.Retention{{Consumed: new(600.0)}, {Age: new(4.5 * 3600)}, {Bytes: new(int64(1_000_000))}} {
			want, old, oldUnread := predict(limits), fx.Status(topic), unread()
			fx.Must(fx.Topics.Update(ctx, "link", wire.TopicPatch{Retention: &limits}))
			if again := predict(wire.Retention{Bytes: new(int64(1 << 40))}); again.Messages != 0 {
				fx.T.Errorf("step %d: a generous limit is blamed for %d messages that the current limits drop", i, again.Messages)
			}
			fx.Advance(5 * time.Minute)
			fx.Must(fx.Compact.Run(ctx))
			now := fx.Status(topic)
			got := [3]uint64{old.Messages - now.Messages, old.Bytes - now.Bytes, unread() - oldUnread}
			if want.Messages == 0 || got != [3]uint64{want.Messages, want.Bytes, want.Unread["s"]} {
				fx.T.Errorf("step %d: predicted %+v, but dropped %v", i, want, got)
			}
		}
	})
}

func TestDryRunOfRedrive(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		fx.deadLetters(4)
		fx.reshape("dead", 0)
		fx.deadLetters(4)
		direct := fx.send("dead", 1)
		for i, cfg := range []record.RedriveConfig{
			{Filter: record.RedriveFilter{Key: []byte("k1")}},
			{Discard: true, Filter: record.RedriveFilter{Search: "K2"}},
			{Discard: true, Filter: record.RedriveFilter{IDs: []string{direct[0].id.String(), "0123456789abcdef-7"}}},
			{},
			{To: "t"},
		} {
			if i == 3 {
				fx.Claim("dead", "redrive", 1)
			}
			var want redrive.Effect
			fx.wantNoWrites(func() (err error) {
				want, err = fx.Redrive.DryRun(fx.T.Context(), "dead", cfg, "", "")
				return err
			})
			if want.Moved == 0 {
				fx.T.Errorf("step %d selects nothing", i)
			}
			fx.redrive(cfg, fmt.Sprintf("done %d/%d/%d/0 %s", want.Moved, want.Unmatched, want.Skipped, want.Reason))
		}
	})
}
