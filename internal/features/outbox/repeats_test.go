package outbox_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// laggingStandby sends two rows to "a". It returns a copy of the database in which the second one still waits.
func (f *fixture) laggingStandby() *memorySource {
	f.send(numbered(0, 1, "a")...)
	time.Sleep(time.Millisecond) // between two polls
	f.db.enqueue(numbered(1, 2, "a")...)
	standby := &memorySource{ids: f.IDs, batchRows: 10, tables: f.db.backup()}
	f.send()
	return standby
}

func TestFailoverStopsTheOutboxAndIsNamed(t *testing.T) {
	simulate(t, func(f *fixture) {
		d, _ := f.start(f.db)
		f.db.restore(f.laggingStandby().backup())
		f.send()
		_, err := d.Status(f.t.Context())
		f.want("named before the stop", strings.Contains(fmt.Sprint(err), "as after a failover"), true)
		time.Sleep(time.Minute)
		f.want("named by the stop", strings.Contains(f.db.backup().state.Stopped, "failover to an asynchronous standby"), true)
		f.wantReceived("a", 2)
	})
}

func TestAllowRepeatsContinuesAfterAFailover(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(f *fixture) {
			f.allowRepeats = true
			_, stop := f.start(f.db)
			standby := f.laggingStandby()
			stop()
			standby.enqueue(numbered(0, 3, "b")...)
			time.Sleep(outboxdb.HeartbeatTTL)
			_, stop = f.start(standby, testsys.WithFaults(plan))
			time.Sleep(100 * time.Millisecond)
			stop()
			d, _ := f.start(standby)
			f.start(standby)
			time.Sleep(10 * time.Second)
			f.wantReceived("b", 3)
			f.want("messages, with one repeat", f.Status("a").Messages, 3)
			status := f.status(d)
			f.want("stop and possible repeats", []any{status.Stopped == nil, status.Repeats.Rows}, "[true 4]")
		})
	})
}

func TestFormerPrimaryStopsAfterTheStandbyHasContinued(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.allowRepeats = true
		_, stop := f.start(f.db)
		older := &memorySource{ids: f.IDs, batchRows: 10, tables: f.db.backup()}
		standby := f.laggingStandby()
		stop()
		f.start(standby)
		time.Sleep(time.Minute)
		for _, db := range []*memorySource{f.db, older} {
			db.enqueue(numbered(0, 1, "b")...)
			d, _ := f.start(db)
			time.Sleep(time.Minute)
			f.want("cause", f.status(d).Stopped.Cause, outbox.TwoDatabases)
		}
		f.wantReceived("b", 0)
	})
}

func TestAllowRepeatsStopsWhileAnotherDatabaseIsDrained(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.allowRepeats = true
		_, stop := f.start(f.db)
		d, _ := f.start(f.laggingStandby())
		time.Sleep(time.Minute)
		f.want("cause", f.status(d).Stopped.Cause, outbox.TwoDatabases)

		stop() // the copy must not take over when the original's server restarts
		time.Sleep(time.Minute)
		f.start(f.db)
		f.send(numbered(2, 3, "a")...)
		f.wantReceived("a", 3)
	})
}

func TestAllowRepeatsStopsIfTheStorageHasLostMessages(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.allowRepeats = true
		d, _ := f.start(f.db)
		f.send(numbered(0, 1, "a")...)
		older := f.QueryAll("outbox/" + f.db.backup().state.ID)[0].Record.(*record.OutboxCheckpoint)
		f.send(numbered(1, 2, "a")...)
		f.PutRecord(older)
		time.Sleep(time.Minute)
		f.want("cause", f.status(d).Stopped.Cause, outbox.StorageBehind)
	})
}
