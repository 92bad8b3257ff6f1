package overview_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestRowsAreOrderedWorstFirst(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("a", "paused", "unattended", "z")
		f.CreateTopic("bare", topics.Config{})
		f.Subscribe("a", "sqs", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "unattended"})
		f.Must(f.Topics.Link(f.t.Context(), "link", "a"))
		f.Must(f.Topics.Pause(f.t.Context(), "paused", true))
		f.send("unattended", 3)
		f.send("paused", 1)
		f.Advance(time.Hour)
		f.send("z", 5)
		f.other.Claim("z", "s", 2)

		const rows = "unattended/s:no_consumer paused/s:paused a/s a/sqs bare z/s"
		page := f.wantRows(all, rows)
		wantEqual(f.t, "totals", page.Totals, wire.OverviewTotals{Topics: 5, Subscriptions: 5, WithProblems: 2, Ready: 7, InFlight: 2})
		if r := page.Rows[3]; !r.Queue || r.DeadLetterTopic != "unattended" || show(r.DeadLetters) != "0" {
			f.t.Errorf("got %+v, want a queue that has no share in the messages of its dead-letter topic", r)
		}
		if r := page.Rows[0]; r.Stored != 3 || show(r.OldestAge) != "3600" || r.CheckedAt.Millis() != f.Millis() {
			f.t.Errorf("got %+v, want 3 stored messages that are an hour old, checked now", r)
		}
		wantEqual(f.t, "topics found", f.wantRows(overview.Query{Search: "SQ"}, "a/sqs").Totals.Topics, 1)
		f.wantRows(overview.Query{Search: "ed"}, "unattended/s:no_consumer paused/s:paused")
		f.wantRows(overview.Query{Topic: "a"}, "a/s a/sqs")

		// Each page comes from a new process, as it may on Lambda.
		q := overview.Query{Limit: 1}
		for row := range strings.FieldsSeq(rows) {
			f.Restart()
			q.Cursor = f.wantRows(q, row).NextCursor
		}
		wantEqual(f.t, "the cursor after the last page", q.Cursor, "")
		for _, cursor := range []string{"a", "33 a s", "-1 a s", "1 a s x"} {
			_, err := f.Overview.Page(f.t.Context(), overview.Query{Cursor: cursor, Limit: 1})
			teststore.WantCode(f.t, err, queue.CodeInvalidArgument)
		}
	})
}

// The clock stands still, so only the notice of the change can make the next request show it.
func TestChangesShowAtTheNextRequest(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		ctx := f.t.Context()
		f.wantRows(all, "")
		f.CreateTopic("a", topics.Config{})
		f.wantRows(all, "a")
		f.send("a", 2)
		f.Subscribe("a", "s", topics.SubscriptionConfig{})
		wantEqual(f.t, "ready", f.wantRows(all, "a/s").Totals.Ready, 2)
		f.Claim("a", "s", 1)
		f.Must(f.Backlog.ChangePending(ctx, backlog.PendingChange{Topic: "a", Subscription: "s", Action: backlog.ActionSkip, All: true}))
		wantEqual(f.t, "ready after a skip", f.page(all).Totals.Ready, 1)
		f.Must(f.Backlog.Purge(ctx, "a", "s"))
		wantEqual(f.t, "ready after the purge of the subscription", f.page(all).Totals.Ready, 0)
		f.Must(f.Delay.Purge(ctx, "a"))
		wantEqual(f.t, "stored after the purge of the topic", f.page(all).Rows[0].Stored, 0)
		f.Must(f.Topics.Pause(ctx, "a", true))
		f.wantRows(all, "a/s:paused")
		f.Must(f.Topics.Rename(ctx, "a", "b", true))
		wantEqual(f.t, "command", f.wantRows(all, "b/s:paused").Rows[0].Problems[0].Command, "spillway topic resume b")
		f.Must(f.Topics.DeleteSubscription(ctx, "b", "s"))
		f.wantRows(all, "b")
		f.Must(f.Topics.Delete(ctx, "b"))
		wantEqual(f.t, "totals", f.wantRows(all, "").Totals, wire.OverviewTotals{})
	})
}

func TestAnOperatorsDeadLettersShowAtTheNextRequest(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.CreateTopic("a", topics.Config{})
		f.CreateTopic("dead", topics.Config{})
		f.Subscribe("a", "s", topics.SubscriptionConfig{MaxDeliveries: 5, DeadLetterTopic: "dead"})
		f.send("a", 2)
		f.Claim("a", "s", 2)
		wantEqual(f.t, "dead letters before", show(f.page(all).Rows[0].DeadLetters), "0")
		change := backlog.PendingChange{Topic: "a", Subscription: "s", Action: backlog.ActionDeadLetter, All: true}
		f.Must(f.Backlog.ChangePending(f.t.Context(), change))
		wantEqual(f.t, "dead letters after", show(f.page(all).Rows[0].DeadLetters), "2")
	})
}

func TestChangesByAnotherProcessShowAfterASecond(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("a", "b", "c")
		f.send("a", 1)
		f.page(all)
		for _, names := range [][2]string{{"a", "x"}, {"b", "a"}, {"x", "b"}} { // a and b swap their names
			f.Must(f.other.Topics.Rename(f.t.Context(), names[0], names[1], false))
		}
		f.Must(f.other.Topics.Delete(f.t.Context(), "c"))
		f.Advance(time.Second)
		page := f.wantRows(all, "a/s b/s")
		wantEqual(f.t, "ready", [2]uint64{page.Rows[0].Ready, page.Rows[1].Ready}, [2]uint64{0, 1})
	})
}

func TestTenantsSeeOnlyTheirOwnTopics(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		ctx, shop := f.t.Context(), overview.Query{Scope: record.NewScope([]string{"shop.", "shop.o"})}
		f.create(append(numbered("bank.", 500), "shop.mail")...)
		f.CreateTopic("shop.orders", topics.Config{})
		f.CreateTopic("bank.dead", topics.Config{})
		f.Subscribe("shop.orders", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "bank.dead"})
		f.Must(f.Topics.Link(ctx, "shop.link", "bank.0000"))
		f.Must(f.Topics.Pause(ctx, "bank.0001", true))
		f.send("bank.0000", 7)
		wantHidden := func(page *wire.Overview) {
			f.t.Helper()
			if text, _ := json.Marshal(page); strings.Contains(string(text), "bank") || strings.Contains(string(text), `"dead_letters"`) {
				f.t.Errorf("the page reveals another tenant: %s", text)
			}
		}

		// The operator uses up its budget without reaching the tenant's topics.
		f.Restart(testsys.WithMeta(slowStore{f.Meta, 2 * time.Millisecond}))
		wantEqual(f.t, "some are unchecked", f.page(all).Totals.Unchecked > 0, true)
		page := f.wantRows(shop, "shop.mail/s shop.orders/s")
		wantEqual(f.t, "totals", page.Totals, wire.OverviewTotals{Topics: 2, Subscriptions: 2, Age: 0.016})
		wantHidden(page)
		wantEqual(f.t, "cursor", f.page(overview.Query{Scope: shop.Scope, Limit: 1}).NextCursor, "31 shop.mail s")
		wantEqual(f.t, "totals of a foreign topic", f.wantRows(overview.Query{Scope: shop.Scope, Topic: "bank.0000"}, "").Totals, wire.OverviewTotals{})

		f.Must(f.Topics.Delete(ctx, "bank.dead"))
		f.Advance(2 * time.Second)
		problem := f.wantRows(overview.Query{Topic: "shop.orders"}, "shop.orders/s:dead_letter_unusable").Rows[0].Problems[0]
		wantEqual(f.t, "the operator's command", problem.Command, "spillway topic create bank.dead")
		wantHidden(f.wantRows(shop, "shop.orders/s:dead_letter_unusable shop.mail/s"))

		// The cached problem of a topic that changes its tenant quotes the former name.
		f.Must(f.Topics.Rename(ctx, "bank.0001", "shop.bought", false))
		f.Must(f.Topics.Rename(ctx, "shop.mail", "bank.mail", true))
		wantHidden(f.wantRows(shop, "shop.orders/s:dead_letter_unusable shop.bought/s:paused"))
	})
}

func TestADamagedTopicComesFirstAndKeepsItsValues(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("a", "b")
		f.Must(f.Topics.Pause(f.t.Context(), "a", true))
		f.send("b", 2)
		f.page(all)
		key := record.HeadKey(f.Topic("b").Open[0].ID)
		head, err := f.Records.Get(f.t.Context(), key)
		f.Must(err)
		f.Must(f.Records.Apply(f.t.Context(), meta.Delete{Key: key, Kind: meta.KindHead}))
		f.Advance(3 * time.Second)
		if r := f.wantRows(all, "b/s!corrupt a/s:paused").Rows[0]; r.Ready != 2 || r.Age != 3 {
			f.t.Errorf("got %+v, want the values from 3 seconds ago", r)
		}
		f.Restart()
		wantEqual(f.t, "unchecked", f.wantRows(all, "b!corrupt a/s:paused").Totals.Unchecked, 0)
		f.PutRecord(head.Record)
		f.Advance(time.Second)
		f.wantRows(all, "a/s:paused b/s")
	})
}

// hangingStore never responds to reads of one partition.
type hangingStore struct {
	meta.Store
	pk string
}

func (s hangingStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if keys[0].PK == s.pk {
		<-ctx.Done()
	}
	return s.Store.GetAll(ctx, keys)
}

func TestATopicThatHangsDoesNotStarveTheOthers(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("a", "b")
		f.Restart(testsys.WithMeta(hangingStore{f.Meta, record.HeadPK(f.Topic("a").Open[0].ID)}))
		wantEqual(f.t, "unchecked", f.wantRows(all, "a!unavailable b/s").Totals.Unchecked, 0)
		for range 3 {
			f.Advance(10 * time.Second)
			wantEqual(f.t, "age", f.wantRows(all, "a!unavailable b/s").Rows[1].Age, 0)
		}
	})
}

func TestAnOutageFailsThePageOnlyIfNothingIsCached(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("a")
		f.Restart(testsys.WithFaults(fault.NewPlan(fault.Options{}, fault.Rule{Fault: fault.FailBefore, Nth: 1},
			fault.Rule{Fault: fault.FailBefore, Nth: 8, Times: 100})))
		_, err := f.Overview.Page(f.t.Context(), overview.Query{Limit: 1})
		teststore.WantCode(f.t, err, queue.CodeUnavailable)
		f.wantRows(all, "a/s")
		f.Advance(time.Second)
		f.wantRows(all, "a/s!unavailable")
	})
}
