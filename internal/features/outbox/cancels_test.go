package outbox_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// simulateFull fills the topic "jobs" with the reminders "0" to "9", and with one named "filler" that reaches the limit alone.
// They are due in 15 minutes. Batches have 10 rows.
func simulateFull(t *testing.T, test func(*fixture)) {
	simulate(t, func(f *fixture) {
		f.create("jobs", topics.Config{Delays: "allowed", DedupWindow: time.Minute, MaxBacklogBytes: 1000})
		_, stop := f.start(f.db)
		f.send(eachName(10, func(name string) outboxdb.Row { return replaceRow(name, "reminder", 15*time.Minute) })...)
		f.send(replaceRow("filler", strings.Repeat("x", 1000), 15*time.Minute))
		stop()
		f.db.batchRows = 10
		test(f)
	})
}

func (f *fixture) liftLimit() {
	f.Must(f.Topics.Update(f.t.Context(), "jobs", wire.TopicPatch{MaxBacklogBytes: new(int64)}))
}

func TestCancelsPassRefusedRowsAndMakeRoom(t *testing.T) {
	simulateFull(t, func(f *fixture) {
		f.start(f.db)
		f.send(numbered(0, 50, "jobs")...)
		time.Sleep(time.Minute) // the topic's pause is now at its longest
		f.send(eachName(10, cancelRow)...)
		f.want("waiting", f.waiting(), 1)
		f.want("rows", len(f.db.backup().rows), 50)
		f.send(cancelRow("filler"))
		time.Sleep(3 * time.Second)
		f.wantReceived("jobs", 50)

		searches := f.db.searches.Load()
		time.Sleep(time.Minute)
		f.want("searches without a full topic", f.db.searches.Load()-searches, 0)
	})
}

func TestAPassingCancelKeepsTheOrderOfItsName(t *testing.T) {
	const soon = time.Minute
	byLink := replaceRow("0", "a larger one", 0)
	byLink.Topic = "link"
	for name, c := range map[string]struct {
		rows []outboxdb.Row
		// passed counts the rows that are finished while the topic is full.
		passed   int
		messages string
	}{
		"a delayed row before it": {[]outboxdb.Row{replaceRow("0", "a", soon), enqueueRow("0", "b", soon), cancelRow("0")}, 3, "[mail#12]"},
		"a due row before it":     {[]outboxdb.Row{replaceRow("0", "a", 0), cancelRow("0")}, 0, "[a#13 mail#12]"},
		"a row after it":          {[]outboxdb.Row{cancelRow("0"), replaceRow("0", "a", soon)}, 1, "[a#14 mail#12]"},
		"a due row between two":   {[]outboxdb.Row{cancelRow("0"), enqueueRow("0", "a", 0), cancelRow("0")}, 1, "[a#14 mail#12]"},
		"a due row by a link":     {[]outboxdb.Row{byLink, cancelRow("0")}, 0, "[a larger one#13 mail#12]"},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFull(t, func(f *fixture) {
				f.Must(f.Topics.Link(f.t.Context(), "link", "jobs"))
				f.start(f.db)
				f.send(enqueueRow("", "mail", 0))
				f.send(c.rows...)
				f.want("finished rows", 1+len(c.rows)-len(f.db.backup().rows), c.passed)
				f.want("waiting", f.waiting(), 11-min(c.passed, 1))
				f.liftLimit()
				time.Sleep(2 * soon)
				f.want("messages", f.receive("jobs"), c.messages)
				f.want("waiting in the end", f.waiting(), 10)
			})
		})
	}
}

// The blocked names sort first, and fill several pages of the search. One of them fills a page alone.
func TestBlockedCancelsHoldUpNoOther(t *testing.T) {
	simulateFull(t, func(f *fixture) {
		for i := range 40 {
			name := fmt.Sprint("-", max(i, 15))
			f.db.enqueue(replaceRow(name, "due", 0), replaceRow(name, "later", time.Minute), cancelRow(name))
		}
		f.start(f.db)
		f.db.enqueue(eachName(10, cancelRow)...)
		time.Sleep(10 * time.Second)
		f.want("waiting", f.waiting(), 1)
		f.want("rows", len(f.db.backup().rows), 120)
	})
}

func TestACancelAtTheEndOfAPageIsFound(t *testing.T) {
	simulateFull(t, func(f *fixture) {
		for range 8 {
			f.db.enqueue(replaceRow("-", "due", 0))
		}
		f.start(f.db)
		f.send(cancelRow("-"), replaceRow("0", "the last row of the first page", time.Minute), cancelRow("0"))
		f.want("backlog", f.backlog(), "[-]")
	})
}

// numberCounter counts the batches of cancels, and those that follow another without an attempt to take other rows.
type numberCounter struct {
	*memorySource
	// takesBefore is the number of calls of Take before the last batch of cancels, which needs one of its own.
	takesBefore      int64
	all, consecutive int
}

func (c *numberCounter) Number(ctx context.Context, token string, ids []int64) (string, error) {
	if c.all > 0 && c.takes.Load() == c.takesBefore+1 {
		c.consecutive++
	}
	c.all, c.takesBefore = c.all+1, c.takes.Load()
	return c.memorySource.Number(ctx, token, ids)
}

// Cancels through a link leave the topic's own name postponed, so the search keeps finding more.
func TestBatchesOfCancelsTakeTurnsWithOthers(t *testing.T) {
	simulateFull(t, func(f *fixture) {
		f.Must(f.Topics.Link(f.t.Context(), "link", "jobs"))
		f.db.enqueue(numbered(0, 10, "jobs")...)
		f.db.enqueue(eachName(100, func(name string) outboxdb.Row {
			return outboxdb.Row{Topic: "link", Action: outboxdb.Cancel, DedupID: name}
		})...)
		counter := &numberCounter{memorySource: f.db}
		_, stop := f.start(counter)
		f.send(numbered(0, 100, "a")...)
		stop()
		f.want("several batches of cancels", counter.all > 1, true)
		f.want("consecutive ones", counter.consecutive, 0)
		f.wantReceived("a", 100)
	})
}

func TestCancelsPassOnceWithAFaultAtEachStoreCall_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateFull(t, func(f *fixture) {
			f.db.enqueue(numbered(0, 12, "jobs")...)
			// Repeating the cancel of "1" would remove the last row.
			f.db.enqueue(replaceRow("0", "coalesced", time.Minute), cancelRow("0"), cancelRow("1"), replaceRow("1", "12", time.Minute))
			_, stop := f.start(f.db, testsys.WithFaults(plan))
			time.Sleep(time.Second + time.Millisecond)
			stop()
			f.takeOver(plan)
			f.want("waiting", f.waiting(), 9)
			f.liftLimit()
			time.Sleep(7 * time.Second)
			plan.Release()
			time.Sleep(70 * time.Second)
			f.wantReceived("jobs", 13)
			f.want("findings of fsck", f.Fsck(), "[]")
		})
	}, append(fault.DefaultFaults(), fault.Repeat, fault.Late)...)
}

func TestCancelsPassWithTwoDrainsAndRandomFaults(t *testing.T) {
	random := seed.Rand(t)
	faults := []fault.Fault{fault.FailBefore, fault.FailAfter, fault.Delay, fault.Late, fault.Repeat}
	for range 10 {
		simulateFull(t, func(f *fixture) {
			var plans [2]*fault.Plan
			var stops [2]func()
			for i := range plans {
				var rules []fault.Rule
				for range 30 {
					rules = append(rules, fault.Rule{Nth: 1 + random.IntN(500), Fault: faults[random.IntN(len(faults))]})
				}
				plans[i] = fault.NewPlan(fault.Options{Before: func(context.Context) { time.Sleep(7 * time.Second) }}, rules...)
				_, stops[i] = f.start(faultySource{f.db, rand.New(rand.NewPCG(random.Uint64(), 0))}, testsys.WithFaults(plans[i]))
			}
			for i := range 60 {
				name := strconv.Itoa(i % 10)
				f.send(append(numbered(i, i+1, "jobs"), replaceRow(name, "cancelled", 10*time.Minute), cancelRow(name))...)
				plans[random.IntN(2)].Release()
			}
			stops[0]()
			stops[1]()
			f.start(f.db)
			time.Sleep(20 * time.Second)
			f.want("waiting", f.waiting(), 1)
			f.want("rows", len(f.db.backup().rows), 60)
			f.send(cancelRow("filler"))
			time.Sleep(20 * time.Second)
			f.want("waiting in the end", f.waiting(), 0)
			f.wantReceived("jobs", 60)
		})
	}
}
