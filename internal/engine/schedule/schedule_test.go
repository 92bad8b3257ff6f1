package schedule_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/schedule"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// rig is a system with the topic "t", on a clock that the test sets.
type rig struct {
	*system.System
	t        *testing.T
	records  *memmeta.Store
	objects  *memblob.Store
	now      time.Time
	findings []string
}

const minute = "2006-01-02 15:04"

func newRig(t *testing.T) *rig {
	r := &rig{t: t, records: memmeta.New(t), now: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)}
	r.objects = memblob.New(t, r.clock, memblob.Options{})
	r.System = r.on(r.records)
	_, _, err := r.Topics.Create(t.Context(), "t", topics.Config{})
	r.ok(nil, err)
	return r
}

func (r *rig) clock() time.Time { return r.now }

func (r *rig) on(records meta.Store) *system.System {
	return system.New(system.Deps{Meta: records, Blob: r.objects, Clock: r.clock})
}

func (r *rig) ok(_ any, err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) put(name string, when record.Timing, body string) *record.Schedule {
	r.t.Helper()
	s, _, err := r.Schedules.Put(r.t.Context(), "t", name, when, record.ScheduledMessage{Body: []byte(body)})
	r.ok(s, err)
	return s
}

func (r *rig) runAfter(d time.Duration) schedule.Report {
	r.t.Helper()
	r.now = r.now.Add(d)
	rep, err := r.Schedules.Run(r.t.Context())
	r.ok(rep, err)
	return rep
}

// appended are the occurrences that a topic has messages of.
func (r *rig) appended(topic string) (times []time.Time) {
	r.t.Helper()
	for req := (consume.PeekRequest{Topic: topic}); ; {
		page, err := r.on(r.records).Consume.Peek(r.t.Context(), req)
		r.ok(page, err)
		for _, d := range page.Deliveries {
			index, err := batch.OpenIndex(d.Data)
			r.ok(index, err)
			for _, e := range index.Entries() {
				if at, err := time.Parse(time.RFC3339, e.Headers.Map()[schedule.HeaderTime]); err == nil {
					times = append(times, at)
				}
			}
		}
		if req.Cursor = page.Next; page.Next == "" {
			return times
		}
	}
}

// has compares the occurrences of a topic, in UTC, with the ends of their text.
func (r *rig) has(topic string, want ...string) {
	r.t.Helper()
	if got := r.appended(topic); !slices.EqualFunc(got, want, func(at time.Time, end string) bool { return strings.HasSuffix(at.Format(minute), end) }) {
		r.t.Fatalf("appended %v, want %q", got, want)
	}
}

func (r *rig) Found(f *fsck.Finding) error  { r.findings = append(r.findings, f.Text); return nil }
func (r *rig) Progress(*fsck.Summary) error { return nil }

func (r *rig) stored() (n int) {
	for _, item := range r.records.All() {
		if item.Record.Kind() == meta.KindSchedule || item.Record.Key().PK == record.OccurrencesPK {
			n++
		}
	}
	return n
}

var hourly = record.Timing{Cron: "@hourly"}

func TestOccurrences(t *testing.T) {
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
			r, want := newRig(t), strings.Split(c.want, ",")
			r.now, _ = time.Parse(minute, c.from)
			next := r.put("s", record.Timing{Cron: c.cron, Zone: c.zone}, "").Next
			for range want {
				if r.runAfter(next.Time().Sub(r.now)-time.Millisecond).Appended != 0 {
					t.Fatal("a message came early")
				}
				next = r.runAfter(time.Millisecond).Next
			}
			r.has("t", want...)
		})
	}
}

// TestYear compares with a watcher of the zone's clocks. The 10th to 12th of each month are an outage.
func TestYear(t *testing.T) {
	for _, name := range []string{"Europe/Berlin", "Australia/Lord_Howe", "America/Havana"} {
		r := newRig(t)
		zone, err := time.LoadLocation(name)
		r.ok(zone, err)
		next := r.put("s", record.Timing{Cron: "15 0,2 * * *", Zone: name}, "").Next
		var want, pending []string
		began := r.now
		for seen := map[string]bool{}; r.now.Year() == 2027; r.now = r.now.Add(15 * time.Minute) {
			for _, due := range []string{"00:15", "02:15"} { // when the clocks first show that time or a later one
				if wall := r.now.In(zone); wall.Format("15:04") >= due && !seen[wall.Format(time.DateOnly)+due] {
					if seen[wall.Format(time.DateOnly)+due] = true; r.now.After(began) {
						pending = []string{r.now.Format(minute)}
					}
				}
			}
			if day := r.now.Day(); day < 10 || day > 12 {
				if want, pending = append(want, pending...), nil; queue.MillisOf(r.now) >= next {
					next = r.runAfter(0).Next
				}
			}
		}
		r.has("t", want...)
		if r.stored() != 2 {
			t.Errorf("%d records after a year", r.stored())
		}
	}
}

func TestOnlyAnOutageSkips(t *testing.T) {
	for _, when := range []record.Timing{{Cron: "* * * * *"}, {Interval: time.Minute}} {
		r := newRig(t)
		r.put("s", when, "")
		for _, d := range []time.Duration{59 * time.Second, 62 * time.Second, 3650 * 24 * time.Hour} {
			r.now = r.now.Add(d)
			r.ok(r.Schedules.Tick(t.Context()))
		}
		r.runAfter(2 * time.Minute)
		r.has("t", "00:01", "00:02", "2036-12-29 00:02", "00:04")
	}
}

func TestRefusals(t *testing.T) {
	r := newRig(t)
	for when, want := range map[record.Timing]string{
		{}: "is required", {Cron: "* * * *"}: "found 4", {Cron: "61 * * * *"}: "61", {Cron: "0 0 30 2 *"}: "never occurs",
		{Cron: "@every 1h"}: "interval", {Cron: "TZ=UTC @daily"}: "zone", {Cron: strings.Repeat("1,", 200)}: "longer", {Cron: "@manual"}: "never",
		{Cron: "*/5 2 * 3 SUN#L", Zone: "Europe/Berlin"}: "never occurs", {Cron: "@daily", Zone: "Berlin"}: "not a time zone",
		{Cron: "@daily", Zone: "Local"}: "not a time zone", {Cron: "@daily", Interval: time.Hour}: "combined",
		{Cron: "@reboot"}: "process", {Cron: "*/0 * * * *"}: "step", {Cron: "70-80/30 * * * *"}: "80", {Cron: "0 0 * * monkey"}: "monkey", {Cron: "9~3 * * * *"}: "9~3",
		{Interval: time.Hour, Zone: "UTC"}: "combined", {Interval: time.Millisecond}: "interval",
	} {
		if _, _, err := r.Schedules.Put(t.Context(), "t", "s", when, record.ScheduledMessage{}); !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", when, err, want)
		}
	}
	if _, _, err := r.Schedules.Put(t.Context(), "t", "s", hourly, record.ScheduledMessage{Body: make([]byte, 8<<10)}); !queue.Is(err, queue.KindTooLarge) || r.stored() != 0 {
		t.Errorf("a large message: %v", err)
	}
}

func TestReplace(t *testing.T) {
	r, when := newRig(t), record.Timing{Interval: time.Hour}
	r.put("s", when, "a")
	r.runAfter(40 * time.Minute)
	r.put("s", when, "b")
	r.runAfter(30 * time.Minute)
	r.put("s", record.Timing{Interval: 5 * time.Minute}, "b")
	r.runAfter(5 * time.Minute)
	r.now = r.now.Add(-time.Minute) // the clock is set back
	r.put("s", record.Timing{Cron: "*/5 * * * *"}, "b")
	r.runAfter(time.Minute)
	r.has("t", "01:00", "01:15")
}

func TestManyAndTheirCost(t *testing.T) {
	r, counts := newRig(t), meter.New()
	metered := r.on(counts.Meta(r.records))
	tick := func(appended, calls int) {
		t.Helper()
		before := counts.Snapshot()
		rep, err := metered.Schedules.Tick(t.Context())
		if spent := counts.Snapshot().Sub(before); err != nil || rep.Appended != appended || int(spent.Calls()) != calls {
			t.Fatalf("%+v, %v:\n%v", rep, err, spent)
		}
	}
	tick(0, 1)
	for i := range 250 {
		r.put(fmt.Sprint("s", i), record.Timing{Cron: "@daily"}, "")
	}
	r.put("s", hourly, "")
	tick(0, 1)
	r.now = r.now.Add(time.Hour)
	tick(1, 4)
	if rep := r.runAfter(23 * time.Hour); rep.Appended != 251 {
		t.Errorf("%+v", rep)
	}
	cursor := ""
	for _, want := range []int{100, 100, 51} {
		page, next, err := r.Schedules.List(t.Context(), "t", cursor, queue.MaxPageSize)
		if cursor = next; err != nil || len(page) != want {
			t.Fatalf("a page of %d: %v", len(page), err)
		}
	}
}

func TestEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r, ctx := newRig(t), t.Context()
		failing := r.on(fault.Meta(r.records, plan)).Schedules
		if _, _, err := failing.Put(ctx, "t", "s", hourly, record.ScheduledMessage{}); err != nil {
			r.put("s", hourly, "")
		}
		r.now = r.now.Add(time.Hour)
		if _, err := failing.Run(ctx); err == nil {
			r.has("t", "01:00")
		}
		r.runAfter(0)
		r.runAfter(time.Hour)
		plan.Release()
		if failing.Delete(ctx, "t", "s") != nil {
			_ = r.Schedules.Delete(ctx, "t", "s") // it may be gone
		}
		plan.Release()
		r.runAfter(time.Hour)
		if r.has("t", "01:00", "02:00"); r.stored() != 0 {
			t.Errorf("%d records are left", r.stored())
		}
	}, append(fault.DefaultFaults(), fault.Throttle, fault.Late, fault.Repeat)...)
}

func TestOvertaken(t *testing.T) {
	ctx := t.Context()
	for name, c := range map[string]struct {
		by   func(r *rig)
		want []string
	}{
		"run":    {func(r *rig) { r.runAfter(0) }, []string{"01:00"}},
		"delete": {func(r *rig) { r.ok(nil, r.Schedules.Delete(ctx, "t", "s")) }, nil},
		"seal":   {func(r *rig) { r.ok(r.Topics.MarkSealed(ctx, "t", false)) }, nil},
		"split": {func(r *rig) {
			m, err := r.Topics.Open(ctx, "t")
			r.ok(m, err)
			r.ok(r.Scale.Split(ctx, scale.SplitRequest{Topic: "t", Segment: m.Open[0].ID}))
		}, []string{"01:00"}},
		"a clock that is ahead": {func(r *rig) {
			r.now = r.now.Add(time.Hour)
			r.ok(r.Produce.Produce(ctx, produce.Request{Topic: "t", Messages: make([]produce.Message, 1)}))
			r.now = r.now.Add(-time.Hour)
		}, []string{"01:00"}},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.now = r.put("s", hourly, "").Next.Time()
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) { c.by(r) }}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.Delay})
			r.ok(r.on(fault.Meta(r.records, plan)).Schedules.Run(ctx))
			r.has("t", c.want...)
		})
	}
}

func TestLifeOfTheTopic(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.put("s", hourly, "")
	r.put("rare", record.Timing{Cron: "@yearly"}, "")
	r.ok(r.Topics.Rename(ctx, "t", "u", true))
	r.ok(r.Topics.Pause(ctx, "u", true))
	_, _, err := r.Topics.Fork(ctx, "u", "fork", topics.Start{Kind: topics.StartLatest})
	r.ok(nil, err)
	r.runAfter(time.Hour)
	r.ok(r.Topics.Fence(ctx, "u", "writer", nil))
	r.runAfter(time.Hour)
	if s, err := r.Schedules.Get(ctx, "t", "s"); err != nil || !strings.Contains(s.Error, "exclusive writer") {
		t.Errorf("fenced: %+v, %v", s, err)
	}
	r.ok(r.Topics.Fence(ctx, "u", "", nil))
	r.ok(r.Topics.Update(ctx, "u", wire.TopicPatch{DefaultDelay: new(60.0)}))
	r.runAfter(time.Hour)
	r.has("u", "01:00", "03:00")
	r.has("fork")
	r.ok(nil, r.Topics.Delete(ctx, "u"))
	for range 4 {
		r.runAfter(2 * queue.GracePeriod)
		r.ok(r.Compact.Run(ctx))
	}
	left := r.stored()
	if r.runAfter(schedule.MaxInterval); left != 1 || r.stored() != 0 {
		t.Errorf("%d records after the removal, and %d a year later", left, r.stored())
	}
}

func TestCheckFindsALostOccurrence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.put("kept", hourly, "")
		r.runAfter(time.Hour)
		r.ok(r.records.Apply(t.Context(), meta.Delete{Key: r.put("s", hourly, "").Due().Key(), Kind: meta.KindOccurrence}))
		r.ok(r.Check(t.Context(), r.records, nil, fsck.Options{Data: true}, r))
		if !slices.Equal(r.findings, []string{"the next occurrence of schedule s is gone"}) {
			t.Errorf("%q", r.findings)
		}
	})
}
