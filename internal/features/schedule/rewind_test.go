package schedule_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const year = 365 * 24 * time.Hour

var everyHour = []record.Timing{hourly, {Interval: time.Hour}}

func (f *fixture) wantRewound(want int) {
	f.t.Helper()
	if n, err := f.Schedules.Rewind(f.t.Context()); err != nil || n != want {
		f.t.Fatalf("rewound %d schedules, %v; want %d", n, err, want)
	}
}

// runWithClockOff runs the schedules once while the clock is off by d.
func (f *fixture) runWithClockOff(d time.Duration) {
	f.t.Helper()
	f.runAfter(d)
	f.Advance(-d)
}

func TestScheduleRecoversFromClockAhead(t *testing.T) {
	for name, repair := range map[string]func(*fixture, record.Timing){
		"rewind":         func(f *fixture, _ record.Timing) { f.wantRewound(1) },
		"the same put":   func(f *fixture, when record.Timing) { f.put("s", when, "") },
		"another timing": func(f *fixture, _ record.Timing) { f.put("s", record.Timing{Cron: "0 * * * *"}, "") },
	} {
		for _, when := range everyHour {
			t.Run(name, func(t *testing.T) {
				f := newFixture(t)
				f.put("s", when, "")
				f.Advance(10 * time.Minute)
				f.runWithClockOff(year)
				repair(f, when)
				f.wantRewound(0)
				f.runAfter(50 * time.Minute)
				f.runAfter(time.Hour)
				f.wantOccurrences("t", "2028-01-01 00:00", "2027-01-01 01:00", "2027-01-01 02:00")
				f.Audit()
			})
		}
	}
}

func TestRewindDoesNotRepeatLastOccurrence(t *testing.T) {
	for _, when := range everyHour {
		f := newFixture(t)
		f.put("s", when, "")
		f.runWithClockOff(time.Hour) // appends 01:00 early
		f.wantRewound(0)
		f.runAfter(70 * time.Minute)

		f.Advance(-year - 7*time.Minute) // the clock is briefly behind
		f.wantRewound(1)
		f.runAfter(year + 7*time.Minute)
		f.runAfter(50 * time.Minute)
		f.wantOccurrences("t", "01:00", "02:00")
	}
}

func TestRewindLeavesCorrectSchedulesAlone(t *testing.T) {
	f := newFixture(t)
	f.put("leap", record.Timing{Cron: "0 0 29 FEB *"}, "")
	f.put("long", record.Timing{Interval: year}, "")
	f.put("short", record.Timing{Interval: time.Second}, "")
	f.runWithClockOff(queue.ClockSlack)
	f.WantOps("a rewind", "get all schedule 1, query occurrence 1", func() { f.wantRewound(0) })
}

func TestRewindSurvivesFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.put("s", hourly, "")
		f.runWithClockOff(year)
		_, _ = f.NewProcess(testsys.WithFaults(plan)).Schedules.Rewind(t.Context())
		plan.Heal()
		f.Must(f.Schedules.Rewind(t.Context()))
		f.runAfter(time.Hour)
		f.wantOccurrences("t", "2028-01-01 00:00", "2027-01-01 01:00")
		f.Audit()
	})
}
