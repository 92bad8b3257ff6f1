package overview_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// wantRates runs a step, and expects the rates of the first row at the end of the 10 seconds that begin with it.
func (f *fixture) wantRates(what, want string, step func()) {
	f.t.Helper()
	end := f.Now().Add(10 * time.Second)
	step()
	f.Advance(end.Sub(f.Now()))
	r := f.page(all).Rows[0]
	wantEqual(f.t, "produce and finish rates after "+what, show(r.ProduceRate)+" "+show(r.FinishRate), want)
}

func (f *fixture) splitAndMerge(between func()) {
	f.t.Helper()
	f.Must(f.other.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "t", Segment: f.other.Topic("t").Open[0].ID, Into: 2}))
	between()
	open := f.other.Topic("t").Open
	f.Must(f.other.Scale.Merge(f.t.Context(), scale.MergeRequest{Topic: "t", Segments: []queue.SegmentID{open[0].ID, open[1].ID}}))
}

func TestRates(t *testing.T) {
	simulate(t, system.Deps{KeepSealed: 1}, func(f *fixture) {
		ctx := f.t.Context()
		f.create("t")
		f.wantRates("the first check", "none none", func() { f.send("t", 50) })
		f.wantRates("traffic", "2 1", func() { f.send("t", 20); f.finish("t", 10) })
		f.wantRates("a claim", "0 0", func() { f.other.Claim("t", "s", 30) })
		f.wantRates("a wait", "0 0", func() {})
		f.wantRates("a wait", "0 0", func() {})
		f.wantRates("the expiry of the claim", "0 0", func() {})
		f.wantRates("a split and a merge", "3 9", func() {
			f.splitAndMerge(func() { f.send("t", 20) })
			f.send("t", 10)
			f.finish("t", 90)
		})
		f.wantRates("a purge", "1 none", func() { f.send("t", 10); f.Must(f.other.Backlog.Purge(ctx, "t", "s")) })
		f.wantRates("archiving", "1 1", func() {
			f.Must(f.other.Catalog.Archive(ctx, f.other.Topic("t")))
			f.send("t", 10)
			f.finish("t", 10)
		})
		wantEqual(f.t, "archived segments", f.other.Status("t").Archived, 3)
		f.wantRates("a seek into the archive", "0 none", func() { f.Must(f.other.Topics.Seek(ctx, "t", "s", topics.Start{})) })
		f.wantRates("reading the archive", "0 2", func() { f.finish("t", 20) })
		f.wantRates("a truncation", "0 none", func() { f.Must(f.other.Topics.Truncate(ctx, "t", topics.Start{Kind: topics.StartLatest})) })
		f.wantRates("traffic", "1 1", func() { f.send("t", 10); f.finish("t", 10) })
		f.wantRates("a purge of the topic", "1 none", func() { f.send("t", 10); f.Must(f.other.Delay.Purge(ctx, "t")) })
		f.wantRates("a rename", "1 1", func() {
			f.send("t", 10)
			f.finish("t", 10)
			f.Must(f.other.Topics.Rename(ctx, "t", "u", false))
		})

		// A change causes a check a moment after the last one, which is too soon for a new rate.
		f.send("u", 10)
		f.Advance(time.Millisecond)
		f.Subscribe("u", "second", topics.SubscriptionConfig{})
		totals := f.wantRows(all, "u/s u/second").Totals
		wantEqual(f.t, "total rates", [2]float64{totals.ProduceRate, totals.FinishRate}, [2]float64{1, 1})
	})
}

func TestRateOfAnIntermittentProducerIsSteady(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		f.create("t")
		for second := range 20 {
			if second%2 == 0 {
				f.send("t", 14)
			}
			f.Advance(time.Second)
			if rate := f.page(all).Rows[0].ProduceRate; second >= 10 {
				wantEqual(f.t, "produce rate", show(rate), "7")
			}
		}
	})
}

// The count of dropped messages stays the same when the compactor removes messages that had already reached the retention
// age, and never includes those that have expired.
func TestDroppedMessagesAreNotFinished(t *testing.T) {
	retention := topics.Retention{Age: 10 * time.Minute}
	for name, config := range map[string]topics.Config{"age": {Retention: retention}, "ttl": {Retention: retention, DefaultTTL: time.Minute}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, system.Deps{}, func(f *fixture) {
				f.other.CreateTopic("t", config)
				f.other.Subscribe("t", "s", topics.SubscriptionConfig{})
				f.send("t", 100)
				f.Advance(time.Hour)
				f.send("t", 10)
				f.wantRates("the first check", "none none", func() {})
				f.wantRates("the drop", "0 0", func() { f.Must(f.other.Compact.Run(f.t.Context())) })
				wantEqual(f.t, "stored messages", f.other.Status("t").Messages, 10)
				f.wantRates("a consumer's return", "0 1", func() { f.finish("t", 10) })
			})
		})
	}
}

func TestDroppedMessagesOutsideTheFilterAreNotFinished(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		filter, err := queue.ParseFilter([]string{"wanted"})
		f.Must(err)
		f.other.CreateTopic("t", topics.Config{Retention: topics.Retention{Age: time.Minute}})
		f.other.Subscribe("t", "s", topics.SubscriptionConfig{Filter: filter})
		f.send("t", 100)
		f.Advance(45 * time.Second)
		f.wantRates("the first check", "none none", func() {})
		f.wantRates("the retention age", "1 0", func() { f.send("t", 10) })
	})
}
