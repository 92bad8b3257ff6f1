package compat

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The forward that has a backlog in the stored data.
const backloggedTopic, backloggedForward = "forwarding", "copy"

// TestWorkSurvivesUpgrade checks that ticks alone find the work of versions without the activity index: the delayed messages of
// "later", the schedule "interval", and the backlog of a forward.
func TestWorkSurvivesUpgrade(t *testing.T) {
	for _, commit := range []string{"db5ab73", "32e5521"} {
		t.Run(commit, func(t *testing.T) {
			t.Parallel()
			file := "testdata/stored/" + commit + "/folder"
			dir, _ := restore(t, read(t, file+".txt"))
			s := &scenario{t: t, node: openNode(t, dir, nil, readTranscript(t, file+".jsonl").At)}
			defer s.close()

			if !s.hasBacklog(backloggedTopic, backloggedForward) {
				t.Fatal("the data has no backlog of a forward")
			}
			for range 5 {
				s.runTick()
				s.advance(time.Minute)
			}
			if s.hasBacklog(backloggedTopic, backloggedForward) {
				t.Error("the forward still has its backlog")
			}
			if len(s.readActivity(t)) == 0 {
				t.Error("the index has no entries")
			}

			before := s.countStored("later")
			s.advance(3 * time.Hour)
			s.runTick()
			if got := s.countStored("later"); got <= before {
				t.Errorf("the topic has %d messages after its delays have passed, and had %d before", got, before)
			}

			before = s.countStored("scheduled")
			s.advance(31_000_000 * time.Second)
			s.runTick()
			if got := s.countStored("scheduled"); got != before+1 {
				t.Errorf("got %d scheduled messages, want %d", got, before+1)
			}
			s.fsck(t)
		})
	}
}

// runTick runs the maintenance in a new process, and then the dispatchers that it wakes for the forward with a backlog.
// A complete repair scan is postponed first, so that it cannot find what the index lacks.
func (s *scenario) runTick() {
	s.t.Helper()
	ctx := s.t.Context()
	scan, _, err := meta.Fetch[*record.Progress](ctx, s.records, record.ProgressKey("topics"))
	if err == nil && strings.Contains(scan.After, `"complete":true`) {
		later := &record.Progress{Name: scan.Name, After: scan.After, Again: queue.MillisOf(s.now()).Add(time.Minute)}
		_, err = s.records.Apply(ctx, meta.Put{Record: later, Version: meta.NewVersion(queue.NewIDs(nil))})
		must(s.t, err)
	}
	woken := make(chan trigger.Event, 1000)
	leader := system.New(system.Deps{
		Meta: s.records, Blob: s.objects, Clock: s.now, Profile: system.Profile{ActivityIndex: true},
		Triggers: trigger.Hooks{Wake: func(e trigger.Event) { woken <- e }},
	})
	_, err = leader.Maintenance.Run(ctx, maintenance.Options{Tasks: map[queue.TopicID]maintenance.Task{
		activity.Schedules: func(ctx context.Context) (queue.Millis, error) {
			report, err := leader.Schedules.Run(ctx)
			return report.Next, err
		},
	}})
	must(s.t, err)
	for len(woken) > 0 {
		if e := <-woken; e.Topic == backloggedTopic {
			s.dispatch(s.t, e.Topic+"/"+e.Subscription)
		}
	}
}

func (s *scenario) hasBacklog(topic, subscription string) bool {
	s.t.Helper()
	m, err := s.system.Catalog.Reload(s.t.Context(), topic)
	must(s.t, err)
	backlog, err := s.system.Backlog.TotalBacklog(s.t.Context(), m, m.Subscriptions[subscription])
	must(s.t, err)
	return !backlog.Settled
}

// countStored returns the number of a topic's messages that are not delayed. It promotes none.
func (s *scenario) countStored(topic string) uint64 {
	s.t.Helper()
	status, err := s.system.Topics.Status(s.t.Context(), topic)
	must(s.t, err)
	return status.Messages
}
