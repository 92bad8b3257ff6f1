package scale_test

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestEventsAreKept: of many events, large enough that a page of the store does not hold as many as are kept,
// the newest thousand stay, whoever makes changes.
func TestEventsAreKept(t *testing.T) {
	const before = 1100
	for _, who := range []string{"by hand", "leader"} {
		t.Run(who, func(t *testing.T) {
			r := newRig(t)
			for i := range before {
				r.putEvent(i)
			}
			count := func() int {
				events, _, err := r.scale.Events(t.Context(), "", "", record.EventsKept)
				if err != nil || len(events) != record.EventsKept {
					t.Fatalf("%d events, %v", len(events), err)
				}
				all := 0
				q := meta.Range{PK: record.EventPK, Limit: meta.MaxQueryLimit}
				for {
					page, err := r.bare.Query(t.Context(), q)
					if err != nil {
						t.Fatal(err)
					}
					if all += len(page.Items); !page.More {
						return all
					}
					q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
				}
			}
			if who == "by hand" {
				r.create("t", topics.Config{})
				for range 64 { // twice the changes between two removals: each removes 99
					open := r.load("t").Open
					widest := slices.MaxFunc(open, func(a, b *record.Segment) int { return cmp.Compare(a.Range.Len(), b.Range.Len()) })
					if _, err := r.scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: widest.ID}); err != nil {
						t.Fatal(err)
					}
				}
			} else {
				for i := range 100 {
					r.create(fmt.Sprintf("t%d", i), topics.Config{MinSegments: 1, TargetMessages: 1})
					two := 2
					if _, err := r.topics.Update(t.Context(), fmt.Sprintf("t%d", i), wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &two}}); err != nil {
						t.Fatal(err)
					}
				}
				for range 3 {
					r.runLeader()
				}
			}
			if n := count(); n > record.EventsKept+100 {
				t.Errorf("%d events stay", n)
			}
		})
	}
}

// TestDecisionsAreLogged: what the leader does is in its log as it is in the events, with the reason.
func TestDecisionsAreLogged(t *testing.T) {
	r := newRig(t)
	r.hot()
	var log strings.Builder
	r.scale.Logger = slog.New(slog.NewTextHandler(&log, nil))
	r.runLeader()
	events, _, err := r.scale.Events(t.Context(), "t", "", 10)
	if err != nil || len(events) != 1 || events[0].Reason == "" || events[0].LeaderEpoch == 0 {
		t.Fatalf("%+v, %v", events, err)
	}
	for _, want := range []string{"action=split", "topic=t", string(events[0].Segments[0]), string(events[0].Successors[0]), events[0].Reason} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log does not say %q: %s", want, log.String())
		}
	}
}

// putEvent puts an event of 2 KB that is older than any that the rig's clock makes.
func (r *rig) putEvent(i int) {
	r.t.Helper()
	e := &record.Event{At: queue.Millis(i + 1), ID: r.ids.ID(), Name: "old", Action: record.ActionSplit, Reason: strings.Repeat("x", 2000)}
	if _, err := r.bare.Apply(r.t.Context(), meta.Put{Record: e, If: meta.Absent(), Version: meta.NewVersion(r.ids)}); err != nil {
		r.t.Fatal(err)
	}
}
