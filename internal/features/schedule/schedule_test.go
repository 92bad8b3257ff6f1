package schedule_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/schedule"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system with the topic "t", on a clock that the test sets.
type fixture struct {
	*testsys.System
	t *testing.T
}

const minute = "2006-01-02 15:04"

func newFixture(t *testing.T) *fixture {
	stores := teststore.New(t, teststore.Options{Start: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)})
	f := &fixture{testsys.New(stores, system.Deps{}), t}
	f.CreateTopic("t", topics.Config{})
	return f
}

func (f *fixture) put(name string, when record.Timing, body string) *record.Schedule {
	f.t.Helper()
	s, _, err := f.Schedules.Put(f.t.Context(), "t", name, when, record.ScheduledMessage{Body: []byte(body)})
	f.Must(err)
	return s
}

func (f *fixture) runAfter(d time.Duration) schedule.Report {
	f.t.Helper()
	f.Advance(d)
	rep, err := f.Schedules.Run(f.t.Context())
	f.Must(err)
	return rep
}

// appended returns the occurrences of which a topic has messages.
func (f *fixture) appended(topic string) (times []time.Time) {
	f.t.Helper()
	for req := (logread.PeekRequest{Topic: topic}); ; {
		page, err := f.NewProcess().LogRead.Peek(f.t.Context(), req)
		f.Must(err)
		for _, d := range page.Deliveries {
			index, err := batch.OpenIndex(d.Data)
			f.Must(err)
			for _, e := range index.Entries() {
				if at, err := time.Parse(time.RFC3339, e.Headers.Map()[schedule.HeaderTime]); err == nil {
					times = append(times, at)
				}
			}
		}
		req.Cursor = page.Next
		if page.Next == "" {
			return times
		}
	}
}

// wantOccurrences checks the occurrences that a topic has messages of. Each of want is a suffix of a time in UTC.
func (f *fixture) wantOccurrences(topic string, want ...string) {
	f.t.Helper()
	matches := func(at time.Time, suffix string) bool { return strings.HasSuffix(at.Format(minute), suffix) }
	if got := f.appended(topic); !slices.EqualFunc(got, want, matches) {
		f.t.Fatalf("appended %v, want %q", got, want)
	}
}

// stored counts the schedule and occurrence records.
func (f *fixture) stored() (n int) {
	for _, item := range f.Records.All() {
		if item.Record.Kind() == meta.KindSchedule || item.Record.Key().PK == record.OccurrencesPK {
			n++
		}
	}
	return n
}

var hourly = record.Timing{Cron: "@hourly"}

func TestCronOccurrences(t *testing.T) {
	for _, c := range []struct{ cron, zone, from, want string }{
		{"\ufeff 0  9 * * mon-FRI\r\n", "Europe/Berlin", "2027-01-01 00:00", "01-01 08:00,01-04 08:00"},
		{"30 2 * * *", "Europe/Berlin", "2027-03-27 00:00", "03-27 01:30,03-28 01:00,03-29 00:30"},
		{"0,30 2,3 * * *", "Europe/Berlin", "2027-03-28 00:00", "03-28 01:00,03-28 01:30,03-29 00:00"},
		{"30 2 * 3 SUN#L", "Europe/Berlin", "2027-01-01 00:00", "2027-03-28 01:00,2028-03-26 01:00"},
		{"15 * * * *", "Europe/Berlin", "2027-03-28 00:00", "00:15,01:15,02:15"},
		{"@daily", "America/Havana", "2027-03-13 12:00", "03-14 05:00,03-15 04:00"},
		{"*/60\t*/24\t* * *", "", "2027-01-01 00:00", "01-02 00:00,01-03 00:00"},
		{"5-10/30,*/20 9 1 */12 *", "", "2027-01-01 09:30", "2027-01-01 09:40,2028-01-01 09:00,09:05,09:20"},
		{"0 0 * Sept-OCTOBER Saturday-sun", "", "2027-01-01 00:00", "09-04 00:00,09-05 00:00,09-11 00:00"},
		{"0 0 * * tues,Thurs", "", "2027-01-01 00:00", "01-05 00:00,01-07 00:00"},
		{"0 0 * * 7-7/2", "", "2027-01-01 00:00", "01-03 00:00,01-10 00:00"},
		{"59~ ~0 * * mon~mon", "", "2027-01-01 00:00", "01-04 00:59,01-11 00:59"},
		{"@MIDNIGHT", "", "2027-01-01 00:00", "01-02 00:00"},
		{"@annually", "", "2027-01-01 00:00", "2028-01-01 00:00"},
		{"30 2 * * *", "Europe/Berlin", "2027-10-31 00:00", "10-31 00:30,11-01 01:30"},
		{"30 2 * * *", "Europe/Berlin", "2027-10-31 01:10", "11-01 01:30"},
		{"*/30 * * * *", "America/New_York", "2027-11-07 05:00", "05:30,07:00"},
		{"0 12 * * *", "Pacific/Apia", "2011-12-29 00:00", "12-29 22:00,12-30 22:00"}, // which had no 30 December
		{"0 0 13 * 7", "", "2027-01-04 00:00", "01-10 00:00,01-13 00:00,01-17 00:00"},
		{"0 0 * * 6-7", "", "2027-01-01 00:00", "01-02 00:00,01-03 00:00,01-09 00:00"},
		{"0 0 L * ?", "", "2028-02-01 00:00", "02-29 00:00,03-31 00:00"},
		{"0 0 16W * *", "", "2027-01-01 00:00", "01-15 00:00,02-16 00:00"},
		{"0 0 * * FRI#5", "", "2027-01-01 00:00", "01-29 00:00,04-30 00:00"},
		{"0 0 * * FRI#L", "", "2027-01-01 00:00", "01-29 00:00,02-26 00:00"},
		{"0 0 29 FEB *", "", "2096-03-01 00:00", "2104-02-29 00:00"},
		{"@Daily", "Asia/Kathmandu", "2027-01-01 00:00", "01-01 18:15"},
	} {
		t.Run(c.cron, func(t *testing.T) {
			f, want := newFixture(t), strings.Split(c.want, ",")
			from, err := time.Parse(minute, c.from)
			f.Must(err)
			f.SetTime(from)
			next := f.put("s", record.Timing{Cron: c.cron, Zone: c.zone}, "").Next
			for range want {
				if f.runAfter(next.Time().Sub(f.Now())-time.Millisecond).Appended != 0 {
					t.Fatal("a message came early")
				}
				next = f.runAfter(time.Millisecond).Next
			}
			f.wantOccurrences("t", want...)
		})
	}
}

// A year of occurrences is compared with a model that watches the zone's clocks. The 10th to 12th of each month are an
// outage.
func TestYearOfOccurrencesMatchesWallClock_Slow(t *testing.T) {
	for _, name := range []string{"Europe/Berlin", "Australia/Lord_Howe", "America/Havana"} {
		f := newFixture(t)
		zone, err := time.LoadLocation(name)
		f.Must(err)
		next := f.put("s", record.Timing{Cron: "15 0,2 * * *", Zone: name}, "").Next
		var want, pending []string
		began := f.Now()
		for seen := map[string]bool{}; f.Now().Year() == 2027; f.Advance(15 * time.Minute) {
			for _, due := range []string{"00:15", "02:15"} { // when the clocks first show that time or a later one
				if wall := f.Now().In(zone); wall.Format("15:04") >= due && !seen[wall.Format(time.DateOnly)+due] {
					seen[wall.Format(time.DateOnly)+due] = true
					if f.Now().After(began) {
						pending = []string{f.Now().Format(minute)}
					}
				}
			}
			if day := f.Now().Day(); day < 10 || day > 12 {
				want, pending = append(want, pending...), nil
				if f.Millis() >= next {
					next = f.runAfter(0).Next
				}
			}
		}
		f.wantOccurrences("t", want...)
		if f.stored() != 2 {
			t.Errorf("got %d records after a year, want 2", f.stored())
		}
	}
}

func TestTickSkipsOccurrencesOnlyAfterOutage(t *testing.T) {
	for _, when := range []record.Timing{{Cron: "* * * * *"}, {Interval: time.Minute}} {
		f := newFixture(t)
		f.put("s", when, "")
		for _, d := range []time.Duration{59 * time.Second, 62 * time.Second, 3650 * 24 * time.Hour} {
			f.Advance(d)
			f.Must(f.Schedules.Tick(t.Context()))
		}
		f.runAfter(2 * time.Minute)
		f.wantOccurrences("t", "00:01", "00:02", "2036-12-29 00:02", "00:04")
	}
}

func TestInvalidSchedulesAreRejected(t *testing.T) {
	f := newFixture(t)
	for when, want := range map[record.Timing]string{
		{}: "is required", {Cron: "* * * *"}: "found 4", {Cron: "61 * * * *"}: "61", {Cron: "0 0 30 2 *"}: "never occurs",
		{Cron: "@every 1h"}: "interval", {Cron: "TZ=UTC @daily"}: "zone", {Cron: strings.Repeat("1,", 200)}: "longer", {Cron: "@manual"}: "never",
		{Cron: "*/5 2 * 3 SUN#L", Zone: "Europe/Berlin"}: "never occurs", {Cron: "@daily", Zone: "Berlin"}: "not a time zone",
		{Cron: "@daily", Zone: "Local"}: "not a time zone", {Cron: "@daily", Interval: time.Hour}: "combined",
		{Cron: "@reboot"}: "process", {Cron: "*/0 * * * *"}: "step", {Cron: "70-80/30 * * * *"}: "80",
		{Cron: "0 0 * * monkey"}: "monkey", {Cron: "9~3 * * * *"}: "9~3",
		{Interval: time.Hour, Zone: "UTC"}: "combined", {Interval: time.Millisecond}: "interval",
	} {
		_, _, err := f.Schedules.Put(t.Context(), "t", "s", when, record.ScheduledMessage{})
		if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", when, err, want)
		}
	}
	_, _, err := f.Schedules.Put(t.Context(), "t", "s", hourly, record.ScheduledMessage{Body: make([]byte, 8<<10)})
	if !queue.Is(err, queue.KindTooLarge) || f.stored() != 0 {
		t.Errorf("a large message: got %v, want TooLarge and nothing stored", err)
	}
}

func TestPutReplacesTimingAndMessage(t *testing.T) {
	f, when := newFixture(t), record.Timing{Interval: time.Hour}
	f.put("s", when, "a")
	f.runAfter(40 * time.Minute)
	f.put("s", when, "b")
	f.runAfter(30 * time.Minute)
	f.put("s", record.Timing{Interval: 5 * time.Minute}, "b")
	f.runAfter(5 * time.Minute)
	f.Advance(-time.Minute) // the clock is set back
	f.put("s", record.Timing{Cron: "*/5 * * * *"}, "b")
	f.runAfter(time.Minute)
	f.wantOccurrences("t", "01:00", "01:15")
}

func TestTickCostWithManySchedules(t *testing.T) {
	f := newFixture(t)
	metered := f.NewProcess()
	tick := func(appended, calls int) {
		t.Helper()
		before := f.Meter.Snapshot()
		rep, err := metered.Schedules.Tick(t.Context())
		if cost := f.Meter.Snapshot().Sub(before); err != nil || rep.Appended != appended || int(cost.Calls()) != calls {
			t.Fatalf("got %+v, %v; want %d appended in %d store calls:\n%v", rep, err, appended, calls, cost)
		}
	}
	tick(0, 1)
	for i := range 250 {
		f.put(fmt.Sprint("s", i), record.Timing{Cron: "@daily"}, "")
	}
	f.put("s", hourly, "")
	tick(0, 1)
	f.Advance(time.Hour)
	tick(1, 4)
	if rep := f.runAfter(23 * time.Hour); rep.Appended != 251 {
		t.Errorf("got %+v, want 251 appended", rep)
	}
	cursor := ""
	for _, want := range []int{100, 100, 51} {
		page, next, err := f.Schedules.List(t.Context(), "t", cursor, queue.MaxPageSize)
		cursor = next
		if err != nil || len(page) != want {
			t.Fatalf("got a page of %d, %v; want %d", len(page), err, want)
		}
	}
}

func TestScheduleSurvivesFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		faketime.Test(t, func(t *testing.T) {
			f, ctx := newFixture(t), t.Context()
			failing := f.NewProcess(testsys.WithFaults(plan)).Schedules
			if _, _, err := failing.Put(ctx, "t", "s", hourly, record.ScheduledMessage{}); err != nil {
				f.put("s", hourly, "")
			}
			f.Advance(time.Hour)
			if _, err := failing.Run(ctx); err == nil {
				f.wantOccurrences("t", "01:00")
			}
			f.runAfter(0)
			f.runAfter(time.Hour)
			plan.Release()
			if failing.Delete(ctx, "t", "s") != nil {
				_ = f.Schedules.Delete(ctx, "t", "s") // it may be gone
			}
			plan.Release()
			f.runAfter(time.Hour)
			f.wantOccurrences("t", "01:00", "02:00")
			if f.stored() != 0 {
				t.Errorf("%d records are left", f.stored())
			}
		})
	}, append(fault.DefaultFaults(), fault.Throttle, fault.Late, fault.Repeat)...)
}

func TestRunOvertakenByOtherChange(t *testing.T) {
	ctx := t.Context()
	for name, c := range map[string]struct {
		by   func(f *fixture)
		want []string
	}{
		"run":    {func(f *fixture) { f.runAfter(0) }, []string{"01:00"}},
		"delete": {func(f *fixture) { f.Must(f.Schedules.Delete(ctx, "t", "s")) }, nil},
		"seal":   {func(f *fixture) { f.Must(f.Topics.MarkSealed(ctx, "t", false)) }, nil},
		"split": {func(f *fixture) {
			m, err := f.Catalog.Open(ctx, "t")
			f.Must(err)
			f.Must(f.Scale.Split(ctx, scale.SplitRequest{Topic: "t", Segment: m.Open[0].ID}))
		}, []string{"01:00"}},
		"a clock that is ahead": {func(f *fixture) {
			f.Advance(time.Hour)
			f.Must(f.Produce.Produce(ctx, produce.Request{Topic: "t", Messages: make([]produce.Message, 1)}))
			f.Advance(-time.Hour)
		}, []string{"01:00"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.SetTime(f.put("s", hourly, "").Next.Time())
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) { c.by(f) }}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.Delay})
			f.Must(f.NewProcess(testsys.WithFaults(plan)).Schedules.Run(ctx))
			f.wantOccurrences("t", c.want...)
		})
	}
}

func TestScheduleFollowsTopicLifecycle(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	f.put("s", hourly, "")
	f.put("rare", record.Timing{Cron: "@yearly"}, "")
	f.Must(f.Topics.Rename(ctx, "t", "u", true))
	f.Must(f.Topics.Pause(ctx, "u", true))
	_, _, err := f.Topics.Fork(ctx, "u", "fork", topics.Start{Kind: topics.StartLatest})
	f.Must(err)
	f.runAfter(time.Hour)
	f.Must(f.Topics.Fence(ctx, "u", "writer", nil))
	f.runAfter(time.Hour)
	if s, err := f.Schedules.Get(ctx, "t", "s"); err != nil || !strings.Contains(s.Error, "exclusive writer") {
		t.Errorf("on a fenced topic: got %+v, %v; want an error about the exclusive writer", s, err)
	}
	f.Must(f.Topics.Fence(ctx, "u", "", nil))
	f.Must(f.Topics.Update(ctx, "u", wire.TopicPatch{DefaultDelay: new(60.0)}))
	f.runAfter(time.Hour)
	f.wantOccurrences("u", "01:00", "03:00")
	f.wantOccurrences("fork")
	f.Must(f.Topics.Delete(ctx, "u"))
	for range 4 {
		f.runAfter(2 * queue.GracePeriod)
		f.Must(f.Compact.Run(ctx))
	}
	left := f.stored()
	f.runAfter(schedule.MaxInterval)
	if left != 1 || f.stored() != 0 {
		t.Errorf("got %d records after the removal and %d a year later, want 1 and 0", left, f.stored())
	}
}

// findings is an fsck.Sink that collects the text of each finding.
type findings []string

func (all *findings) Found(finding *fsck.Finding) error {
	*all = append(*all, finding.Text)
	return nil
}

func (*findings) Progress(*fsck.Summary) error { return nil }

func TestFsckFindsLostOccurrence(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.put("kept", hourly, "")
		f.runAfter(time.Hour)
		f.Must(f.Records.Apply(t.Context(), meta.Delete{Key: f.put("s", hourly, "").Due().Key(), Kind: meta.KindOccurrence}))
		var found findings
		f.Must(f.Check(t.Context(), f.Records, nil, fsck.Options{Data: true}, &found))
		if want := (findings{"the next occurrence of schedule s is missing"}); !slices.Equal(found, want) {
			t.Errorf("got findings %q, want %q", found, want)
		}
	})
}

// A server puts its schedules at each start or reload. That may be before an occurrence, while it is overdue, or after
// it.
func TestRepeatedPutKeepsOccurrences(t *testing.T) {
	f, when := newFixture(t), record.Timing{Interval: time.Hour}
	f.put("s", when, "a")
	for range 4 {
		f.Advance(31 * time.Minute)
		f.put("s", when, "a")
		f.runAfter(0)
		f.put("s", when, "a")
		f.runAfter(0)
	}
	f.wantOccurrences("t", "01:00", "02:00")
}

func TestSuspendedPutDoesNotRewindSchedule(t *testing.T) {
	for _, when := range []record.Timing{hourly, {Cron: "0,30 * * * *"}} {
		f := newFixture(t)
		f.put("s", hourly, "")
		suspend := fault.Options{Before: func(context.Context) { f.runAfter(3 * time.Hour) }}
		plan := fault.NewPlan(suspend, fault.Rule{Op: "get", Key: record.ScheduleKey(f.Topic("t").ID(), "s").String(), Nth: 1, Fault: fault.Delay})
		put, _, err := f.NewProcess(testsys.WithFaults(plan)).Schedules.Put(t.Context(), "t", "s", when, record.ScheduledMessage{})
		f.Must(err)
		if put.Last == 0 || put.Next <= put.Last {
			t.Errorf("%v: the next occurrence is at %s, and the last was at %s", when, put.Next, put.Last)
		}
	}
}

func TestRepeatedPutSucceedsOnSealedTopic(t *testing.T) {
	f, when := newFixture(t), record.Timing{Cron: "0  * * * *"}
	f.put("s", when, "a")
	f.Must(f.Delay.Seal(t.Context(), "t", false))
	f.put("s", when, "a")
	if _, _, err := f.Schedules.Put(t.Context(), "t", "s", when, record.ScheduledMessage{Body: []byte("b")}); !queue.Is(err, queue.KindSealed) {
		t.Errorf("another message: %v, want Sealed", err)
	}
}

// losingStore fails the condition of every transaction, as if another writer were always first.
type losingStore struct{ meta.Store }

func (losingStore) Transact(_ context.Context, ops []meta.Op) ([]meta.Result, error) {
	return nil, meta.FailCondition(ops[0], nil, meta.ReasonVersion)
}

func TestContendedPutIsThrottled(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		loser := f.NewProcess(testsys.WithMeta(losingStore{f.Meta}))
		_, _, err := loser.Schedules.Put(t.Context(), "t", "s", record.Timing{Interval: time.Hour}, record.ScheduledMessage{Body: []byte("x")})
		teststore.WantCode(t, err, queue.CodeThrottled)
	})
}
