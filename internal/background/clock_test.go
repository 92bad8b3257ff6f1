package background_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestSchedulesResumeAfterClockWasAhead(t *testing.T) {
	const ahead, interval = 366 * 24 * time.Hour, 30 * time.Second
	for _, name := range []string{"while running", "before the start", "in another process"} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s, log := testsys.New(teststore.New(t, teststore.Options{Running: true}), system.Deps{}), new(lockedBuffer)
				s.CreateTopic("t", topics.Config{})
				s.Must(s.Schedules.Put(t.Context(), "t", "s", record.Timing{Interval: interval}, record.ScheduledMessage{}))
				ctx, stop := context.WithCancel(t.Context())
				var running sync.WaitGroup
				defer running.Wait()
				defer stop()
				start := func() {
					w := background.New(background.Deps{
						Schedules: s.Schedules, Delay: s.Delay, Compact: s.Compact, Scale: s.Scale, Redrive: s.Redrive,
						Maintenance: s.Maintenance, Timers: new(activity.Timers), Logger: slog.New(slog.NewTextHandler(log, nil)),
					})
					running.Go(func() { w.Run(ctx) })
					time.Sleep(2500 * time.Millisecond)
				}
				runAhead := func() {
					wrongClock := func(d *system.Deps) { d.Clock = func() time.Time { return s.Now().Add(ahead) } }
					s.Must(s.NewProcess(wrongClock).Schedules.Run(t.Context()))
				}
				switch name {
				case "while running":
					start()
					s.Advance(ahead)
					time.Sleep(2 * time.Second)
					s.Advance(-ahead)
				case "before the start":
					runAhead()
					start()
				default:
					start()
					runAhead()
					time.Sleep(background.RewindInterval)
				}
				before := s.Status("t").Messages
				time.Sleep(2 * interval)
				if n, warnings := s.Status("t").Messages-before, log.count("moved back schedules"); n != 2 || warnings != 1 {
					t.Errorf("got %d messages in two intervals and %d warnings, want 2 and 1", n, warnings)
				}
			})
		})
	}
}
