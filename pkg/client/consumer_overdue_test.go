package client

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestHandlerThatIgnoresItsTimeoutIsReportedOnce(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(4)
		s.faults = func(verb string, n int) fault { return fault{lostBefore: verb == "extend" && n < 2} }
		takes := []time.Duration{time.Hour, time.Hour, time.Second + cancelGrace/2, 0}
		consume(t, s, ConsumerOptions{HandlerTimeout: time.Second, Limit: 4}, func(_ context.Context, m *Received) error {
			time.Sleep(takes[m.ID.Offset])
			return nil
		}).finish()
		last := describeRelease(s.releases[len(s.releases)-1])
		if fmt.Sprint(s.overdue) != "[2]" || s.claimed[0].attempt != 1 || last != "counted after 1s: handler timed out after 1s" {
			t.Errorf("got the reports %v, %d deliveries and the release %q", s.overdue, s.claimed[0].attempt, last)
		}
	})
}

func TestRedeliveryDoesNotStartBesideItsHandler(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(1)
		var running, calls atomic.Int32
		r := consume(t, s, ConsumerOptions{NoAutoExtend: true}, func(context.Context, *Received) error {
			defer running.Add(-1)
			if n := running.Add(1); n > 1 {
				t.Errorf("%d handlers run for one message", n)
			}
			if n := calls.Add(1); n == 1 {
				time.Sleep(5 * time.Minute)
			}
			return nil
		})
		r.until("the ack", allDone(1))
		r.mustStop()
		if calls.Load() != 2 || len(s.releases) > 12 {
			t.Errorf("got %d calls and %d releases", calls.Load(), len(s.releases))
		}
		for _, release := range s.releases {
			if release.CountDelivery == nil {
				t.Errorf("got the release %q", describeRelease(release))
			}
		}
	})
}

func TestMessageFollowsByOffsetOrElseByCommitTime(t *testing.T) {
	t.Parallel()
	running := &Received{ID: MessageID{Segment: "b", Offset: 5}, Created: time.UnixMilli(10)}
	for _, row := range []struct {
		id      MessageID
		created int64
		want    bool
	}{
		{running.ID, 10, false},
		{MessageID{Segment: "b", Offset: 4}, 11, false},
		{MessageID{Segment: "b", Offset: 6}, 10, true},
		{MessageID{Segment: "c", Offset: 6}, 10, false},
		{MessageID{Segment: "a", Offset: 0}, 11, true},
	} {
		if m := (&Received{ID: row.id, Created: time.UnixMilli(row.created)}); m.follows(running) != row.want {
			t.Errorf("%v at %d ms: want %v", row.id, row.created, row.want)
		}
	}
}
