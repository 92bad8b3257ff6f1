package reroute_test

import (
	"context"
	"testing"

	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

func TestStepMovesClaimableMessagesOnlyIfItsGuardHolds(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	source, target := f.CreateTopic("a", 1, nil), f.CreateTopic("b", 1, nil)
	seg := source.Open[0]
	f.Add(seg, false, consumetest.Numbered(5)...)
	held := f.Claim("a", 2)
	commit := func(guard meta.Op) error {
		planned, err := f.Reroute().Plan(t.Context(), reroute.Request{
			Topic: source, Subscription: source.Subscriptions["sub"], Segment: seg, Range: record.OffsetRange{Hi: 5}, Limit: 2,
			Route: func(context.Context, *reroute.Candidate) (reroute.Destination, error) {
				return reroute.Destination{Topic: target}, nil
			},
		})
		f.Must(err)
		if planned.Moved != 2 || planned.Busy != 2 || planned.Next != 4 || planned.End {
			t.Fatalf("got the plan %+v, want 2 moved, 2 busy and more from offset 4 on", planned)
		}
		return planned.Commit(t.Context(), guard)
	}
	absent := func(topic queue.TopicID) meta.Op {
		return meta.Put{Record: &record.Retained{Topic: topic}, If: meta.Absent(), Version: meta.NewVersion(f.IDs)}
	}

	f.Put(&record.Retained{Topic: source.ID()})
	err := commit(absent(source.ID()))
	if _, failed := meta.AsConditionFailed(err); !failed {
		t.Fatalf("got %v, want the guard's failed condition", err)
	}
	consumetest.WantOffsets(t, "target after a failed guard", f.Claim("b", 5))

	f.Must(commit(absent(target.ID())))
	moved := f.Claim("b", 5)
	if len(moved) != 2 || moved[0].Body != "m2" || moved[1].Body != "m3" {
		t.Errorf("the target has %+v, want m2 and m3", moved)
	}
	f.Ack("a", held)
	f.WantClaim("rest of the source", 5, "m4")
}
