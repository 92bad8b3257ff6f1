package bucketbackup

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestBookkeepingIsShippedOnlyWithOtherChanges(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket, func(o *Options) { o.Tracker.Deferrable = new(Bookkeeping).Matches })
		put := func(r meta.Record) {
			must(s.records.Transact(t.Context(), []meta.Op{meta.Put{Record: r, Version: meta.NewVersion(seed.IDs(t))}}))
		}
		member := func(offset queue.Offset) *record.ReaderMember {
			return &record.ReaderMember{Topic: "t", Group: "g", ID: "m", Seen: now(), Leases: []record.SegmentLease{{Segment: "s", Offset: offset}}}
		}
		idle := func(days int) {
			for range 2 * days {
				put(member(1))
				put(&record.Lease{Name: "a-x"})
				put(&record.Progress{Name: "orphans", Again: now()})
				put(&record.Activity{Subject: "t", Due: now()})
				put(&record.Consumers{Subscription: "s", Expires: now().Add(time.Hour)})
				time.Sleep(12 * time.Hour)
			}
		}
		settle()
		idle(5) // until the member's first record is in a snapshot, and the older one is deleted
		bucket.takeRequests()
		idle(3)
		if got, lag := bucket.takeRequests(), s.shipper.Status().Lag; got != "map[list:4468]" || lag != 0 {
			t.Errorf("idle days took %s, and the lag is %s", got, lag)
		}
		put(&record.Lease{Name: "z-x"})
		put(member(2))
		settle()
		dir := t.TempDir()
		must(Restore(t.Context(), bucket, RestoreOptions{}, dir))
		restored := openFolder(t, dir, nil)
		lease, _, err := meta.Fetch[*record.Lease](t.Context(), restored.records, record.LeaseKey("z-x"))
		if lease == nil || err != nil {
			t.Errorf("a new checkpoint was not shipped with the lease before it: %v", err)
		}
	})
}

func TestManyDeferrableChangesAreShipped(t *testing.T) {
	tracker := NewTracker(time.Now)
	tracker.Deferrable = func(string, []byte) bool { return true }
	tracker.begin(func() { t.Error("the generation was interrupted") })
	tracker.shipped()
	value := []byte(strings.Repeat("x", maxDeferredBytes/2))
	for i, want := range []bool{false, true} {
		tracker.Changed(fmt.Sprint(i), value)
		if got := tracker.unshippedSince() != 0; got != want {
			t.Errorf("after %d changes, a cut is due: %v, want %v", i+1, got, want)
		}
	}
}
