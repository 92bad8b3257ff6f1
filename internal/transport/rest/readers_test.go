package rest_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/readers"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// readerFakes answers with every field set, for the checks against the spec.
type readerFakes struct{}

func someAssignment() readers.Assignment {
	return readers.Assignment{
		Topic: queue.TopicID(segmentB), Epoch: 1, Share: 1,
		Segments: []readers.Grant{{SegmentLease: record.SegmentLease{Segment: segmentA, Epoch: 2, Offset: 3}, Closed: true}},
		Members:  []*readers.Member{{ReaderMember: record.ReaderMember{ID: "a", TTL: time.Second, Seen: now}, Beat: 7}},
	}
}

func (readerFakes) Join(context.Context, readers.JoinRequest) (readers.Assignment, error) {
	return someAssignment(), nil
}

func (readerFakes) Heartbeat(context.Context, readers.Report) (readers.Assignment, error) {
	return someAssignment(), nil
}

func (readerFakes) Checkpoint(context.Context, readers.Report) error { return nil }
func (readerFakes) Leave(context.Context, readers.Report) error      { return nil }
func (readerFakes) Delete(context.Context, string, string) error     { return nil }
func (readerFakes) CheckTopic(context.Context, readers.Topic) error  { return nil }

func (readerFakes) Status(context.Context, string, string) (readers.Status, error) {
	return readers.Status{
		Created: now, Members: someAssignment().Members, Partial: true,
		Segments: []readers.SegmentStatus{{Segment: segmentA, Member: "a", Offset: 3, End: 5}, {Segment: segmentB, End: 4, Waiting: true}},
	}, nil
}

func (readerFakes) List(context.Context, string, string, int) ([]*record.ReaderGroup, string, error) {
	return []*record.ReaderGroup{{Name: "index", Created: now}}, "index", nil
}

func (readerFakes) Follow(context.Context, readers.FollowRequest) (readers.FollowResult, error) {
	return readers.FollowResult{Topic: someAssignment().Topic, Segments: someAssignment().Segments, Cursor: "c"}, nil
}

func (readerFakes) Poll(context.Context, readers.Topic, map[queue.SegmentID]queue.Offset, time.Duration) ([]readers.SegmentUpdate, error) {
	return []readers.SegmentUpdate{{Segment: segmentA, End: 5}, {Segment: segmentB, Closed: true}}, nil
}

func TestReaderRequests(t *testing.T) {
	const group, member = "/readers/index", `{"topic_id":"` + string(segmentB) + `","member":"a","epoch":1,`
	for _, c := range []struct{ method, path, body, field string }{
		{"GET", "/readers", "", ""},
		{"GET", group, "", ""},
		{"DELETE", group, "", ""},
		{"GET", "/readers/a%2Fb", "", "group"},
		{"POST", group + "/join", `{"member":"a/b"}`, "member"},
		{"POST", group + "/heartbeat", member + `"expired":{"b":"soon"}}`, "expired"},
		{"POST", group + "/heartbeat", member + `"release":[{"segment":"x","epoch":1,"offset":0}]}`, "release[0]"},
		{"POST", group + "/checkpoint", member + `"positions":[{"segment":"` + string(segmentA) + `","offset":1}]}`, "positions[0]"},
		{"POST", group + "/leave", `{"member":"a"}`, "epoch"},
		{"POST", "/follow", `{"start":"latest","cursor":"c"}`, "start"},
		{"POST", "/follow", `{"finished":["` + string(segmentA) + `"]}`, "cursor"},
		{"POST", "/poll", `{"segments":[{"segment":"x"}]}`, "segments[0].segment"},
	} {
		got := newAPI().do(t, c.method, "/v1/topics/orders"+c.path, c.body)
		if c.field == "" && got.StatusCode >= 300 || c.field != "" && (got.StatusCode != 400 || got.fault().Details.Field != c.field) {
			t.Errorf("%s %s %s: %d %s", c.method, c.path, c.body, got.StatusCode, got.body)
		}
	}
}
