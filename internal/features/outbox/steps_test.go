package outbox_test

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// eachName returns a row for each of the names 0 to n-1.
func eachName(n int, row func(name string) outboxdb.Row) (rows []outboxdb.Row) {
	for i := range n {
		rows = append(rows, row(strconv.Itoa(i)))
	}
	return rows
}

// waiting returns the number of delayed messages in "jobs".
func (f *fixture) waiting() int {
	n, _, err := f.Delay.Count(f.t.Context(), "jobs", 10_000)
	f.Must(err)
	return n
}

func TestDistinctNamesShareACommit(t *testing.T) {
	simulateNames(t, func(f *fixture) {
		at := time.Now().Add(10 * time.Minute)
		timed := func(action outboxdb.Action) []outboxdb.Row {
			return eachName(500, func(name string) outboxdb.Row {
				at = at.Add(time.Millisecond)
				return outboxdb.Row{Topic: "jobs", Action: action, DedupID: name, Body: []byte(name), DeliverAt: new(at)}
			})
		}
		_, stop := f.start(f.db)
		f.send(replaceRow("0", "announces the delays", 15*time.Minute))
		f.send(cancelRow("0"))
		for _, c := range []struct {
			name             string
			rows             []outboxdb.Row
			commits, waiting int
		}{
			{"enqueues", timed(outboxdb.Enqueue), 13, 500},
			{"replacements of waiting messages", timed(outboxdb.Replace), 20, 500},
			{"replacements with one delay", eachName(500, func(n string) outboxdb.Row { return replaceRow(n, n, time.Minute) }), 13, 500},
			{"cancels in shared entries", eachName(500, cancelRow), 13, 0},
			{"first replacements", timed(outboxdb.Replace), 20, 500},
			{"cancels", eachName(500, cancelRow), 13, 0},
			{"one name twice", append(eachName(1, cancelRow), eachName(8, cancelRow)...), 2, 0},
		} {
			f.want("commits of "+c.name, f.Count(func() { f.send(c.rows...) }).Ops("transact"), c.commits)
			f.want("waiting after "+c.name, f.waiting(), c.waiting)
		}
		f.want("findings of fsck", f.Fsck(), "[]")
		stop()
		for range 3 { // the compactor must find all removed bodies
			time.Sleep(queue.GracePeriod + time.Minute)
			f.Must(f.Compact.Run(f.t.Context()))
		}
		f.Audit()
	})
}

// Removing an edited message takes one more op than a step allows for.
func TestAStepThatExceedsATransactionIsSplit(t *testing.T) {
	for name, c := range map[string]struct {
		row     func(string) outboxdb.Row
		waiting int
	}{
		"cancel":  {cancelRow, 0},
		"replace": {func(n string) outboxdb.Row { return replaceRow(n, n, time.Minute) }, 50},
	} {
		t.Run(name, func(t *testing.T) {
			simulateNames(t, func(f *fixture) {
				f.start(f.db)
				f.send(eachName(50, func(n string) outboxdb.Row { return replaceRow(n, "old", time.Minute) })...)
				for i := range 50 {
					m, err := f.Named.Get(f.t.Context(), "jobs", strconv.Itoa(i), nil, nil)
					f.Must(err)
					f.Must(f.Delay.Edit(f.t.Context(), "jobs", m.ID, delay.Edit{Body: new([]byte("edited"))}))
				}
				f.send(eachName(50, c.row)...)
				f.want("rejected", f.rejectedCodes(), "[]")
				f.want("waiting", f.waiting(), c.waiting)
				time.Sleep(time.Minute)
				f.wantReceived("jobs", c.waiting)
			})
		})
	}
}

func TestSharedStepsApplyOnceAndInKeyOrderWithAFaultAtEachStoreCall_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateNames(t, func(f *fixture) {
			_, stop := f.start(f.db)
			f.send(eachName(4, func(n string) outboxdb.Row { return replaceRow(n, "outdated", time.Minute) })...)
			stop()
			rows := []outboxdb.Row{
				replaceRow("0", "0", 0), cancelRow("1"), replaceRow("2", "1", 0), replaceRow("new", "3", time.Minute),
				replaceRow("0", "2", 0), replaceRow("3", "4", time.Minute),
			}
			for i := range rows {
				if rows[i].Action == outboxdb.Replace {
					rows[i].Key = "k"
				}
			}
			f.db.enqueue(rows...)
			_, stop = f.start(f.db, testsys.WithFaults(plan))
			time.Sleep(time.Second + time.Millisecond)
			stop()
			f.takeOver(plan)
			plan.Release()
			time.Sleep(70 * time.Second)
			f.wantReceived("jobs", 5)
			f.want("findings of fsck", f.Fsck(), "[]")
		})
	}, append(fault.DefaultFaults(), fault.Repeat, fault.Late)...)
}

func TestAReplacementWithinTheLimitIsNotRefusedForALaterOne(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("jobs", topics.Config{Delays: "allowed", MaxBacklogBytes: 3})
		f.start(f.db)
		f.send(replaceRow("x", "old", time.Minute))
		time.Sleep(5 * time.Second)
		f.send(replaceRow("x", "new", time.Minute), replaceRow("y", "refused", time.Minute))
		f.want("backlog", f.backlog(), "[y]")
		time.Sleep(time.Minute)
		f.want("messages", f.receive("jobs"), "[new#2]")
	})
}

// backlog returns the distinct names of the rows that wait in the outbox.
func (f *fixture) backlog() string {
	var names []string
	for _, row := range f.db.backup().rows {
		names = append(names, row.DedupID)
	}
	slices.Sort(names)
	return fmt.Sprint(slices.Compact(names))
}
