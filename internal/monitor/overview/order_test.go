package overview_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// wantPages expects the rows on one page, and on pages of one row each.
func (f *fixture) wantPages(q overview.Query, want string) {
	f.t.Helper()
	f.wantRows(q, want)
	q.Limit = 1
	for row := range strings.FieldsSeq(want) {
		q.Cursor = f.wantRows(q, row).NextCursor
	}
	wantEqual(f.t, "the cursor after the last page", q.Cursor, "")
}

func TestSortingCoversAllPages(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.CreateTopic("a", topics.Config{})
		f.create("b", "c")
		f.CreateTopic("d", topics.Config{})
		f.Subscribe("d", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "a"})
		f.page(all)
		f.send("c", 3)
		f.other.Claim("c", "s", 2)
		f.Advance(2 * time.Second)
		f.send("d", 9)
		f.finish("d", 1)
		f.Advance(2 * time.Second)

		for order, want := range map[string]string{
			"name":         "a b/s c/s d/s",
			"ready":        "d/s c/s b/s a",
			"in_flight":    "c/s b/s d/s a",
			"oldest_age":   "c/s d/s a b/s",
			"dead_letters": "d/s a b/s c/s",
			"produce_rate": "d/s c/s a b/s",
			"finish_rate":  "d/s b/s c/s a",
		} {
			f.wantPages(overview.Query{Sort: order}, want)
		}
		// The order must not reveal anything about a dead-letter topic outside the scope.
		f.wantPages(overview.Query{Sort: "dead_letters", Scope: "c d"}, "c/s d/s")

		cursor := f.page(overview.Query{Sort: "ready", Limit: 1}).NextCursor
		for _, q := range []overview.Query{{Sort: "size"}, {Filter: "red"}, {Cursor: cursor}, {Sort: "name", Cursor: cursor}} {
			q.Limit = 1
			_, err := f.Overview.Page(f.t.Context(), q)
			teststore.WantCode(f.t, err, queue.CodeInvalidArgument)
		}
	})
}

func TestFilterKeepsTheTotals(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("a", "b", "c")
		f.Must(f.Topics.Update(f.t.Context(), "b", wire.TopicPatch{Retention: &wire.Retention{Age: new(300.0)}}))
		f.send("b", 1)
		f.send("c", 1)
		f.Advance(time.Minute)
		f.wantRows(overview.Query{Filter: "problems"}, "") // both only have explanations so far
		f.Advance(queue.DefaultMaxLatency)
		f.wantPages(overview.Query{Filter: "problems"}, "c/s:no_consumer b/s:dropped")
		f.wantPages(overview.Query{Filter: "problems", Sort: "name"}, "b/s:dropped c/s:no_consumer")
		wantEqual(f.t, "totals", f.wantRows(overview.Query{Filter: "errors"}, "c/s:no_consumer").Totals, f.page(all).Totals)
	})
}

func TestWaitingRowsPrecedeHealthyOnes(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("a", "b", "paused")
		f.Must(f.Topics.Pause(f.t.Context(), "b", true))
		f.Must(f.Topics.Pause(f.t.Context(), "paused", true))
		f.send("paused", 1)
		f.wantPages(all, "paused/s:paused a/s b/s:paused")
		earlierVersion := all
		earlierVersion.Cursor = "31 a s"
		f.wantRows(earlierVersion, "b/s:paused")
		wantEqual(f.t, "rows with problems", f.page(all).Totals.WithProblems, 0)
	})
}
