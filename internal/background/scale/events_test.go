package scale_test

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Both the leader and manual changes trim the events to about the newest thousand. The events are so large that a query
// page holds fewer than that.
func TestOldEventsAreTrimmed(t *testing.T) {
	const before = 1100
	for _, trigger := range []string{"by hand", "leader"} {
		t.Run(trigger, func(t *testing.T) {
			f := newFixture(t)
			for i := range before {
				f.putEvent(i)
			}
			count := func() int {
				events, _, err := f.Scale.Events(t.Context(), "", "", record.EventsKept)
				if err != nil || len(events) != record.EventsKept {
					t.Fatalf("got %d events, %v; want record.EventsKept", len(events), err)
				}
				all := 0
				q := meta.Range{PK: record.EventPK, Limit: meta.MaxQueryLimit}
				for {
					page, err := f.Records.Query(t.Context(), q)
					if err != nil {
						t.Fatal(err)
					}
					all += len(page.Items)
					if !page.More {
						return all
					}
					q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
				}
			}
			if trigger == "by hand" {
				f.CreateTopic("t", topics.Config{})
				for range 64 { // enough for two trims, each of which deletes 99 events
					open := f.Topic("t").Open
					widest := slices.MaxFunc(open, func(a, b *record.Segment) int { return cmp.Compare(a.Range.Len(), b.Range.Len()) })
					f.Must(f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: widest.ID}))
				}
			} else {
				for i := range 100 {
					f.CreateTopic(fmt.Sprintf("t%d", i), topics.Config{MinSegments: 1, TargetMessages: 1})
					two := 2
					f.Must(f.Topics.Update(t.Context(), fmt.Sprintf("t%d", i), wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &two}}))
				}
				for range 3 {
					f.runLeader()
				}
			}
			if n := count(); n > record.EventsKept+100 {
				t.Errorf("%d events remain, want at most 100 more than record.EventsKept", n)
			}
		})
	}
}

// The leader logs each change with the same details and reason as its event.
func TestDecisionsAreLogged(t *testing.T) {
	f := newFixture(t)
	f.createOverloaded()
	var log strings.Builder
	f.Scale.Logger = slog.New(slog.NewTextHandler(&log, nil))
	f.runLeader()
	events, _, err := f.Scale.Events(t.Context(), "t", "", 10)
	if err != nil || len(events) != 1 || events[0].Reason == "" || events[0].LeaderEpoch == 0 {
		t.Fatalf("Events = %+v, %v; want one event with a reason and the leader's epoch", events, err)
	}
	for _, want := range []string{"action=split", "topic=t", string(events[0].Segments[0]), string(events[0].Successors[0]), events[0].Reason} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log lacks %q: %s", want, log.String())
		}
	}
}

// putEvent stores an event of 2 KB that is older than any that the fixture's clock produces.
func (f *fixture) putEvent(i int) {
	f.T.Helper()
	e := &record.Event{At: queue.Millis(i + 1), ID: f.IDs.ID(), Name: "old", Action: record.ActionSplit, Reason: strings.Repeat("x", 2000)}
	if _, err := f.Records.Apply(f.T.Context(), meta.Put{Record: e, If: meta.Absent(), Version: meta.NewVersion(f.IDs)}); err != nil {
		f.T.Fatal(err)
	}
}
