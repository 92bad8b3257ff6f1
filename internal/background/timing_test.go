package background_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// atEachPhase runs test on a fleet of three with free reads, once for each second of the cycles of its loops.
func atEachPhase(t *testing.T, test func(t *testing.T, fleet []*process)) {
	t.Helper()
	for phase := range 15 {
		t.Run(fmt.Sprint(phase), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				fleet := startFleet(t, 3, true)
				defer time.Sleep(time.Minute) // a promotion that lost a race outlives its caller, and must end inside the bubble
				defer stopAll(fleet)
				time.Sleep(time.Duration(phase)*time.Second + time.Millisecond)
				test(t, fleet)
			})
		})
	}
}

// The delayed message, schedule and redrive of a process that is killed all continue elsewhere within 15 seconds.
func TestWorkOfAKilledProcessResumesWithFreeReads(t *testing.T) {
	for name, victim := range map[string]int{"leader": 0, "follower": 1} {
		t.Run(name, func(t *testing.T) {
			atEachPhase(t, func(t *testing.T, fleet []*process) {
				p, survivor, ctx := fleet[victim], fleet[2], t.Context()
				p.createTopic(t, "later", topics.Config{DefaultDelay: time.Second})
				p.createTopic(t, "a", topics.Config{})
				p.createTopic(t, "b", topics.Config{})
				p.sendDelayed(t, "later")
				if _, _, err := p.Schedules.Put(ctx, "b", "s", record.Timing{Interval: time.Second}, record.ScheduledMessage{}); err != nil {
					t.Fatal(err)
				}
				if _, err := p.Produce.Produce(ctx, produce.Request{Topic: "a", Messages: slices.Repeat([]produce.Message{{}}, 2)}); err != nil {
					t.Fatal(err)
				}
				r, _, err := p.Redrive.Start(ctx, "a", record.RedriveConfig{To: "b", Rate: 1})
				if err != nil {
					t.Fatal(err)
				}
				p.connection.cut.Store(true)

				time.Sleep(15 * time.Second)
				survivor.promotedWithin(t, "later", -1)
				if s, err := survivor.Schedules.Get(ctx, "b", "s"); err != nil || s.Last < queue.MillisOf(time.Now().Add(-time.Second)) {
					t.Errorf("the schedule is not running: %+v, %v", s, err)
				}
				if r, err = survivor.Redrive.Get(ctx, "a", r.ID); err != nil || r.Moved != 2 {
					t.Errorf("the redrive has not moved both messages: %+v, %v", r, err)
				}
				if indexes := leaders(fleet); len(indexes) != 1 || indexes[0] == victim {
					t.Errorf("leaders: %v, want one, and not %d", indexes, victim)
				}
			})
		})
	}
}

// The topic is created at a third process, so the sender's tracker has never seen its name.
func TestDelayedMessagesArePromotedOnTimeWithFreeReads(t *testing.T) {
	for name, sender := range map[string]int{"leader": 0, "follower": 1} {
		t.Run(name, func(t *testing.T) {
			atEachPhase(t, func(t *testing.T, fleet []*process) {
				fleet[2].createTopic(t, "later", topics.Config{DefaultDelay: time.Second})
				fleet[sender].sendDelayed(t, "later")
				time.Sleep(2 * time.Second) // the delay, and one interval of promotion
				fleet[2].promotedWithin(t, "later", -1)
			})
		})
	}
}

func TestIdleFollowerOnlyReadsTheLeaseWithFreeReads(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fleet := startFleet(t, 2, true)
		defer stopAll(fleet)
		fleet[1].createTopic(t, "later", topics.Config{DefaultDelay: time.Second})
		fleet[1].sendDelayed(t, "later")
		time.Sleep(time.Minute + time.Millisecond)
		before := fleet[1].meter.Snapshot()
		time.Sleep(10 * time.Minute)
		if calls := fleet[1].meter.Snapshot().Sub(before); calls.Calls() != 600 {
			t.Errorf("want one call a second:\n%v", calls)
		}
		if indexes := leaders(fleet); !slices.Equal(indexes, []int{0}) {
			t.Errorf("leaders: %v, want the first process", indexes)
		}
	})
}
