package overview_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestRowsAreSortedByHarm(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("healthy", "idle", "paused")
		f.CreateTopic("lost", topics.Config{Retention: topics.Retention{Age: time.Hour - time.Minute}})
		f.Subscribe("lost", "s", topics.SubscriptionConfig{})
		f.Must(f.Topics.Pause(f.t.Context(), "paused", true))
		f.send("idle", 1)
		f.send("lost", 1)
		f.send("paused", 1)
		f.Advance(time.Hour)
		var names []string
		for _, row := range f.page(all).Rows {
			names = append(names, row.Topic)
		}
		wantEqual(f.t, "order", strings.Join(names, " "), "lost idle paused healthy")
	})
}

// deadLetter moves n new messages of the topic "orders" to its dead-letter topic.
func (f *fixture) deadLetter(n int) {
	f.send("orders", n)
	receipts := testsys.Receipts(f.Claim("orders", "s", n))
	f.Must(f.Consume.Release(f.t.Context(), "orders", "s", receipts, consume.ReleaseOptions{DeadLetter: true}))
}

func TestDeadLetterCountOmitsExpiredMessages(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.CreateTopic("dead", topics.Config{Retention: topics.Retention{Age: time.Minute}})
		f.CreateTopic("orders", topics.Config{})
		f.Subscribe("orders", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		f.deadLetter(40)
		f.Advance(40 * time.Second)
		f.deadLetter(2)
		for _, want := range []string{"42", "2", "0"} {
			wantEqual(f.t, "dead letters", show(f.page(all).Rows[0].DeadLetters), want)
			f.Advance(40 * time.Second)
		}
	})
}

func TestDeadLettersAreAProblemOnlyOfTheirSource(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("dead")
		f.CreateTopic("orders", topics.Config{})
		f.Subscribe("orders", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		f.deadLetter(1)
		f.Advance(time.Hour)
		page := f.wantRows(all, "orders/s:dead_letters dead/s:no_consumer")
		wantEqual(f.t, "subscriptions with problems", page.Totals.WithProblems, 1)
		p := page.Rows[1].Problems[0]
		wantEqual(f.t, "holds dead letters", p.HoldsDeadLetters, true)
		wantEqual(f.t, p.Action, strings.Contains(p.Action, "discard"), true)
	})
}
