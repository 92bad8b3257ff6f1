package outbox_test

import (
	"testing"
	"time"
)

func TestIdleDrainsMakeFewCallsAndNoticeARowSoon(t *testing.T) {
	simulate(t, func(f *fixture) {
		d, _ := f.start(f.db)
		f.send(numbered(0, 1, "a")...)
		f.start(f.db)
		f.start(f.db)
		time.Sleep(10*time.Second + 250*time.Millisecond)
		reads, takes, heartbeats := f.db.reads.Load(), f.db.takes.Load(), f.db.heartbeats.Load()
		time.Sleep(time.Minute)
		f.want("120 polls, and 12 reads of the state by each process", f.db.reads.Load()-reads, 120+3*12)
		f.want("takes", f.db.takes.Load()-takes, 0)
		f.want("heartbeats", f.db.heartbeats.Load()-heartbeats, 12)

		f.db.enqueue(numbered(1, 2, "a")...)
		time.Sleep(500 * time.Millisecond)
		f.want("sent after a pause", f.status(d).Sent, 2)
	})
}

func TestUncommittedRowMakesPollsFrequentAgain(t *testing.T) {
	simulate(t, func(f *fixture) {
		d, _ := f.start(f.db)
		time.Sleep(time.Minute)
		for range 100 { // a large transaction draws IDs for a second
			db := f.db.backup()
			db.lastID++
			f.db.restore(db)
			time.Sleep(10 * time.Millisecond)
		}
		f.db.enqueue(numbered(0, 1, "a")...)
		time.Sleep(25 * time.Millisecond)
		f.want("sent", f.status(d).Sent, 1)
	})
}
