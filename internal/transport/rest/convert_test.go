package rest_test

import (
	"encoding/json"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// These tests cover states that only background tasks or failures bring about, by converting them directly.

// wantJSON validates a value against a schema of the spec, and expects its JSON to contain all parts.
func wantJSON(t *testing.T, schema string, v any, parts ...string) {
	t.Helper()
	body, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	matches(t, schema, openapi3.NewContentWithJSONSchemaRef(must(t, closedDocument).Components.Schemas[schema]), wire.MediaTypeJSON, body)
	for _, part := range parts {
		if !strings.Contains(string(body), part) {
			t.Errorf("%s: got %s, want %s in it", schema, body, part)
		}
	}
}

func TestSegmentsReportTheirLoad(t *testing.T) {
	view := &scale.View{Policy: catalog.Policy{Min: 1, Max: 256, Messages: 100, Bytes: 5 << 20}, Measured: now + 2}
	sealed := rest.SegmentOf(view, &scale.SegmentView{
		Segment: &record.Segment{ID: segmentB, Range: queue.Ring(), Created: now - 9000, Sealed: now, Epoch: 1, Successors: []queue.SegmentID{segmentA}},
		Next:    90, Bytes: 900, Commits: 9, Life: 9 * time.Second, Mean: record.Rate{Messages: 10, Bytes: 100, Commits: 1},
	})
	wantJSON(t, "Segment", sealed, `"predecessors":[]`)
	wantEqual(t, "sealed segment", sealed, wire.Segment{
		ID: segmentB, Range: queue.Ring(), State: "sealed", Epoch: 1, NextOffset: 90, Bytes: 900, Commits: 9,
		CreatedAt: wire.Time(now - 9000), SealedAt: wire.Time(now), Predecessors: []queue.SegmentID{}, Successors: []queue.SegmentID{segmentA},
		Mean: wire.Rate{Window: 9, Score: 0.1, MessagesPerSecond: 10, BytesPerSecond: 100, CommitsPerSecond: 1},
	})

	load := record.Rate{Messages: 250, Bytes: 1000, Commits: 10}
	open := rest.SegmentOf(view, &scale.SegmentView{
		Segment: &record.Segment{ID: segmentA, Range: queue.Ring(), Created: now, Epoch: 2, Predecessors: []queue.SegmentID{segmentB}},
		First:   1, Next: 7, Bytes: 99, Commits: 2, Measured: true, Last: load, Score: 2.5, Hot: true,
		Rates: [queue.RateWindowCount]record.Rate{load, {}, {Messages: float32(math.Inf(1))}, {Messages: float32(math.NaN())}},
	})
	wantJSON(t, "Segment", open, `"state":"open"`)
	last := wire.Rate{Score: 2.5, MessagesPerSecond: 250, BytesPerSecond: 1000, CommitsPerSecond: 10}
	first := last
	first.Window = 120
	wantEqual(t, "load, with 0 for rates that are not finite", open.Load, &wire.SegmentLoad{
		MeasuredAt: wire.Time(now + 2), Score: 2.5, Hot: true, Last: last,
		Rates: []wire.Rate{first, {Window: 300}, {Window: 600}, {Window: 1200}},
	})
}

func TestLeaderEventsHaveEpochAndEmptyLists(t *testing.T) {
	event := rest.EventOf(&record.Event{
		At: now, ID: "00000000000000ee", Topic: topicID, Name: "orders", Action: record.ActionHot, LeaderEpoch: 3, Reason: "much load",
		Segments: []queue.SegmentID{segmentB},
	})
	wantJSON(t, "Event", event)
	wantEqual(t, "event", event, wire.Event{
		ID: "00000000000000ee", At: wire.Time(now), Topic: "orders", TopicID: topicID, Action: "hot", Reason: "much load", LeaderEpoch: 3,
		Segments: []queue.SegmentID{segmentB}, Made: []queue.SegmentID{}, Ranges: []queue.SlotRange{},
	})
}

func TestDroppedMessagesAreSortedByReason(t *testing.T) {
	got := rest.Dropped(&record.Retained{Dropped: map[record.DropReason]record.Dropped{
		record.DropBytes: {Messages: 1, Bytes: 2, Last: now}, record.DropAge: {Messages: 3, Bytes: 4, Last: now},
	}})
	wantEqual(t, "dropped", got, []wire.Dropped{
		{Reason: "age", Messages: 3, Bytes: 4, LastAt: wire.Time(now)}, {Reason: "bytes", Messages: 1, Bytes: 2, LastAt: wire.Time(now)},
	})
	topic := get[wire.Topic](t, newAPI(t), orders)
	topic.Dropped, topic.Segments.Hot = got, 1
	wantJSON(t, "TopicStatus", topic)
}

func TestFullyPopulatedStatusesMatchTheSpec(t *testing.T) {
	sub := get[wire.Subscription](t, newAPI(t), billing)
	sub.Status = rest.SubscriptionStatusOf(&backlog.Status{
		Ready: 3, InFlight: 2, OldestAge: 1500 * time.Millisecond, HasOldest: true, Dropped: 6, UpperBound: true,
		Segments: []backlog.SegmentStatus{{Segment: segmentA, Committed: 1, Next: 4, End: 7, Ready: 3, InFlight: 2}},
	})
	wantJSON(t, "SubscriptionStatus", sub, `"ready":3`, `"ready_is_upper_bound":true`, `"dropped_unread":6`, `"oldest_age":1.5`)

	redrive := &record.Redrive{ID: string(segmentA), Total: 10, Moved: 3, Unmatched: 2, Skipped: 1, Created: now, Modified: now}
	redrive.Subscription = "billing"
	for state, want := range map[record.RedriveState]string{
		record.RedriveRunning: `"moved":3,"left":4,"unmatched":2,"skipped":1`, record.RedriveDone: `"left":0`, record.RedriveFailed: `"failed"`,
	} {
		redrive.State = state
		wantJSON(t, "Redrive", rest.RedriveOf(redrive), want)
	}

	wantJSON(t, "Schedule", rest.ScheduleOf(&record.Schedule{Name: "daily", Created: now, Last: now, Error: "sealed"}), `"last_error":"sealed"`)

	config, err := trigger.Normalize(trigger.Config{Function: "fn"})
	if err != nil {
		t.Fatal(err)
	}
	health := record.TriggerHealth{LastSuccess: now, LastFailure: now, LastError: "down", Failures: 6, RetryAt: now}
	wantJSON(t, "Trigger", rest.TriggerOf(trigger.Trigger{
		Topic: "orders", Subscription: "billing", Config: config, Paused: true, Created: now, Modified: now,
		Health: trigger.Health{TriggerHealth: health, Lag: time.Second},
	}), `"last_error":"down"`)

	wantJSON(t, "ReaderGroup", rest.GroupOf(&readers.Status{
		Now: now, Created: now, Partial: true,
		Members:  []*readers.Member{{ReaderMember: record.ReaderMember{ID: "a", TTL: time.Second, Seen: now}, Beat: 7}},
		Segments: []readers.SegmentStatus{{Segment: segmentA, Member: "a", Offset: 3, End: 5}, {Segment: segmentB, End: 4, Waiting: true}},
	}), `"lag":6`)
}
