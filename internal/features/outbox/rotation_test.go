package outbox_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// slowAppends makes each append take 40 ms.
func slowAppends() testsys.Option {
	pause := fault.Options{Before: func(context.Context) { time.Sleep(40 * time.Millisecond) }}
	return testsys.WithFaults(fault.NewPlan(pause, fault.Rule{Op: "append", Fault: fault.Delay}))
}

func TestBulkSendDoesNotDelayAnotherTopic(t *testing.T) {
	for name, c := range map[string]struct {
		batchRows int
		dedup     bool
	}{"slow batches": {outboxdb.MaxBatchRows, true}, "many batches": {50, false}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				const rows = 1200
				f.db.batchRows = c.batchRows
				f.create("bulk", topics.Config{DedupWindow: time.Hour})
				f.Must(f.Topics.Link(f.t.Context(), "link", "bulk"))
				bulk := append(numbered(0, rows-10, "bulk"), numbered(rows-10, rows, "link")...) // the last rows must not overtake
				for i := range bulk {
					if c.dedup {
						bulk[i].DedupID = string(bulk[i].Body)
					}
				}
				f.db.enqueue(bulk...)
				f.start(f.db, slowAppends())
				for i := range 2 {
					f.db.enqueue(numbered(i, i+1, "b")...)
					time.Sleep(250 * time.Millisecond)
					f.want("urgent messages", f.Status("b").Messages, i+1)
				}
				f.want("bulk rows wait", len(f.db.backup().rows) > 0, true)
				time.Sleep(time.Second)
				f.wantReceived("bulk", rows)
				if read := f.db.rowsRead.Load(); read > 3*rows {
					f.t.Errorf("the drain has read %d rows to send %d", read, rows)
				}
			})
		})
	}
}
