package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// simulateNames adds the topic "jobs", which allows delays of up to 15 minutes.
func simulateNames(t *testing.T, test func(*fixture)) {
	simulate(t, func(f *fixture) {
		f.create("jobs", topics.Config{Delays: "allowed", DedupWindow: 5 * time.Minute})
		test(f)
	})
}

func enqueueRow(name, body string, delay time.Duration) outboxdb.Row {
	return outboxdb.Row{Topic: "jobs", DedupID: name, Body: []byte(body), Delay: &delay}
}

func replaceRow(name, body string, delay time.Duration) outboxdb.Row {
	row := enqueueRow(name, body, delay)
	row.Action = outboxdb.Replace
	return row
}

func cancelRow(name string) outboxdb.Row {
	return outboxdb.Row{Topic: "jobs", Action: outboxdb.Cancel, DedupID: name}
}

// receive consumes a topic, and returns the body and the header with the row's ID of each message.
func (f *fixture) receive(topic string) (messages []string) {
	f.t.Helper()
	for claimed := f.Claim(topic, "s", 1000); len(claimed.Deliveries) > 0; claimed = f.Claim(topic, "s", 1000) {
		for i := range claimed.Deliveries {
			framing.EachMessage(framing.FromDelivery(&claimed.Deliveries[i]), func(m wire.Delivered, err error) {
				f.Must(err)
				id, _ := m.Headers.Get(queue.HeaderOutboxID)
				messages = append(messages, fmt.Sprintf("%s#%s", m.Body, id))
			})
		}
		f.Ack(topic, "s", testsys.Receipts(claimed)...)
	}
	slices.Sort(messages)
	return messages
}

func (f *fixture) rejectedCodes() (codes []string) {
	for _, r := range f.db.backup().rejected {
		codes = append(codes, fmt.Sprintf("%d:%s", r.ID, r.Code))
	}
	return codes
}

func TestRowsOfANameApplyInOrder(t *testing.T) {
	const soon = time.Minute
	for name, c := range map[string]struct {
		rows []outboxdb.Row
		want string
	}{
		"the newest wins":     {[]outboxdb.Row{enqueueRow("n", "a", soon), replaceRow("n", "b", soon), replaceRow("n", "c", soon)}, "[c#3]"},
		"cancel":              {[]outboxdb.Row{replaceRow("n", "a", soon), replaceRow("other", "b", soon), cancelRow("n")}, "[b#2]"},
		"cancel finds none":   {[]outboxdb.Row{cancelRow("n"), replaceRow("n", "a", soon)}, "[a#2]"},
		"cancel frees the ID": {[]outboxdb.Row{enqueueRow("n", "a", soon), cancelRow("n"), enqueueRow("n", "b", soon)}, "[b#3]"},
		"now and again later": {[]outboxdb.Row{replaceRow("n", "a", soon), replaceRow("n", "b", 0), replaceRow("n", "c", soon)}, "[b#2 c#3]"},
		"cancel comes late":   {[]outboxdb.Row{enqueueRow("n", "a", 0), cancelRow("n")}, "[a#1]"},
		"a duplicate":         {[]outboxdb.Row{replaceRow("n", "a", soon), enqueueRow("n", "b", 0), cancelRow("n")}, "[]"},
	} {
		for _, rowsPerBatch := range []int{1, 10} {
			t.Run(fmt.Sprint(name, " in batches of ", rowsPerBatch), func(t *testing.T) {
				simulateNames(t, func(f *fixture) {
					f.db.batchRows = rowsPerBatch
					f.start(f.db)
					f.send(c.rows...)
					time.Sleep(2 * soon)
					f.want("messages", f.receive("jobs"), c.want)
					f.want("rejected", f.rejectedCodes(), "[]")
					f.want("backlog", len(f.db.backup().rows), 0)
				})
			})
		}
	}
}

func TestReplaceAndCancelApplyOnceWithAFaultAtEachStoreCall_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateNames(t, func(f *fixture) {
			_, stop := f.start(f.db)
			f.send(replaceRow("x", "replaced", time.Minute), replaceRow("y", "cancelled", time.Minute))
			stop()
			// Repeating the first row would send it twice, and repeating the cancel would remove the last one.
			f.db.enqueue(replaceRow("x", "now", 0), replaceRow("y", "coalesced", time.Minute), cancelRow("y"), enqueueRow("y", "again", time.Minute))
			_, stop = f.start(f.db, testsys.WithFaults(plan))
			time.Sleep(time.Second + time.Millisecond)
			stop()
			f.takeOver(plan)
			plan.Release()
			time.Sleep(70 * time.Second)
			f.want("messages", f.receive("jobs"), "[again#6 now#3]")
			f.want("rejected", f.rejectedCodes(), "[]")
			f.want("findings of fsck", f.Fsck(), "[]")
		})
	}, append(fault.DefaultFaults(), fault.Repeat, fault.Late)...)
}

func TestAReminderThatWasCancelledDuringAnOutageIsNotSent(t *testing.T) {
	simulateNames(t, func(f *fixture) {
		due := time.Now().Add(time.Minute)
		reminder := func(name string) outboxdb.Row {
			return outboxdb.Row{Topic: "jobs", Action: outboxdb.Replace, DedupID: name, Body: []byte(name), DeliverAt: &due}
		}
		f.db.enqueue(reminder("in time"), cancelRow("in time"), reminder("late"))
		time.Sleep(time.Hour)
		f.db.enqueue(cancelRow("late"))
		d, _ := f.start(f.db)
		time.Sleep(time.Second)
		f.want("rows that took a transaction", f.status(d).Sent, 3)
		f.want("backlog", len(f.db.backup().rows), 0)
		f.want("has the cancelled reminder", slices.Contains(f.receive("jobs"), "in time#1"), false)
	})
}

func TestARejectedRowKeepsTheOrderOfItsName(t *testing.T) {
	simulateNames(t, func(f *fixture) {
		f.start(f.db)
		held := enqueueRow("z", "held by an earlier batch", 0)
		held.NameHeld = true
		f.send(replaceRow("x", "too far ahead", time.Hour), enqueueRow("x", "held", 0), enqueueRow("y", "another name", 0), held)
		f.want("rejected", f.rejectedCodes(), "[1:invalid_argument 2:held_name 4:held_name]")
		f.want("messages", f.receive("jobs"), "[another name#3]")
	})
}

// failingFinish is a source whose process dies before it has finished a batch.
type failingFinish struct{ outboxdb.Source }

func (failingFinish) Finish(context.Context, string, []int64, []outboxdb.Rejection, map[int64]outboxdb.NameScope) error {
	return errors.New("injected failure")
}

func TestARejectedRowDoesNotOutliveItsCancelInACrash(t *testing.T) {
	simulateNames(t, func(f *fixture) {
		_, stop := f.start(failingFinish{f.db})
		f.send(replaceRow("n", "too far ahead", time.Hour), cancelRow("n"))
		stop()
		f.start(f.db)
		time.Sleep(7 * time.Second)
		f.want("rejected", f.rejectedCodes(), "[]")
		f.want("backlog", len(f.db.backup().rows), 0)
	})
}

func TestReplaceAndCancelNeedNoDedupWindow(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("jobs", topics.Config{Delays: "allowed"})
		f.start(f.db)
		f.send(replaceRow("x", "a", time.Minute), replaceRow("y", "b", time.Minute))
		f.send(replaceRow("x", "c", time.Minute), cancelRow("y"))
		time.Sleep(2 * time.Minute)
		f.want("messages", f.receive("jobs"), "[c#3]")
	})
}

func TestTheIDIsLeftOutOfFullHeaders(t *testing.T) {
	many := make(map[string]string)
	for i := range queue.MaxHeaders {
		many[strconv.Itoa(i)] = "v"
	}
	simulate(t, func(f *fixture) {
		f.start(f.db)
		f.send(
			outboxdb.Row{Topic: "b", Body: []byte("copied"), Headers: map[string]string{queue.HeaderOutboxID: "77"}},
			outboxdb.Row{Topic: "b", Body: []byte("large"), Headers: map[string]string{"h": strings.Repeat("v", queue.MaxHeadersBytes-1)}},
			outboxdb.Row{Topic: "b", Body: []byte("many"), Headers: many},
		)
		f.want("messages", f.receive("b"), "[copied#1 large# many#]")
	})
}

func TestARejectedReplaceCancelsTheWaitingMessage(t *testing.T) {
	old, tooFar := replaceRow("n", "old", time.Minute), replaceRow("n", "too far ahead", time.Hour)
	held, tooLarge := replaceRow("n", "held", time.Minute), outboxdb.Row{Topic: "jobs", Key: "k", Body: make([]byte, 2<<20)}
	held.Key = "k"
	for name, c := range map[string]struct {
		rows               []outboxdb.Row
		messages, rejected string
	}{
		"invalid":           {[]outboxdb.Row{old, old, tooFar}, "[]", "[3:invalid_argument]"},
		"held for its key":  {[]outboxdb.Row{old, tooLarge, held}, "[]", "[2:too_large 3:held]"},
		"a due row is sent": {[]outboxdb.Row{replaceRow("n", "now", 0), old, tooFar}, "[now#1]", "[3:invalid_argument]"},
	} {
		for _, rowsPerBatch := range []int{2, 10} {
			t.Run(fmt.Sprint(name, " in batches of ", rowsPerBatch), func(t *testing.T) {
				simulateNames(t, func(f *fixture) {
					f.db.batchRows = rowsPerBatch
					f.start(f.db)
					f.send(c.rows...)
					time.Sleep(time.Minute + time.Second)
					f.want("messages", f.receive("jobs"), c.messages)
					f.want("rejected", f.rejectedCodes(), c.rejected)
					f.want("backlog", len(f.db.backup().rows), 0)
				})
			})
		}
	}
}

func TestARejectedReplaceCancelsWithAFaultAtEachStoreCall_Slow(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateNames(t, func(f *fixture) {
			_, stop := f.start(f.db)
			f.send(replaceRow("x", "outdated", time.Minute), replaceRow("y", "outdated", time.Minute))
			stop()
			// Repeating the cancel for y would remove the last message.
			f.db.enqueue(replaceRow("x", "coalesced", time.Minute), replaceRow("x", "too far ahead", time.Hour),
				replaceRow("y", strings.Repeat("large", 1<<18), 0), replaceRow("y", "newest", time.Minute))
			_, stop = f.start(f.db, testsys.WithFaults(plan))
			time.Sleep(time.Second + time.Millisecond)
			stop()
			f.start(f.db)
			time.Sleep(7 * time.Second)
			plan.Release()
			time.Sleep(70 * time.Second)
			f.want("messages", f.receive("jobs"), "[newest#6]")
			f.want("rejected", f.rejectedCodes(), "[4:invalid_argument]")
			f.want("backlog", len(f.db.backup().rows), 0)
			f.want("findings of fsck", f.Fsck(), "[]")
		})
	}, append(fault.DefaultFaults(), fault.Repeat, fault.Late)...)
}
