package diskuse

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// A queue with the retention of SQS gets batches of ten messages of 1 KB, which are deleted at once. The rate is a sixtieth of 300
// messages a second. So the fixed part of meta.db, which a busy server reserves, counts a sixtieth.
func TestDrainedQueue_Slow(t *testing.T) {
	const (
		batchMessages, bodyBytes = 10, 1000
		batchInterval            = 2 * time.Second
		hourOfTraffic            = int64(time.Hour/batchInterval) * batchMessages * bodyBytes
		fixedBytes               = (56 << 20) / 60
	)
	faketime.Test(t, func(t *testing.T) {
		f := openFolder(t)
		f.create("drained", topics.Config{Retention: topics.Retention{Age: 4 * day, Consumed: sqsapi.KeepDeleted}})
		f.subscribe("drained", workers, topics.SubscriptionConfig{})
		var sent, peak int64
		for f.elapsed < 3*time.Hour {
			for range background.CompactInterval / batchInterval {
				f.must(f.send("drained", f.messages(batchMessages, bodyBytes, sqsapi.KeepDeleted)))
				f.drain("drained", workers, batchMessages)
				sent += batchMessages
				time.Sleep(batchInterval)
			}
			f.elapsed += background.CompactInterval
			synctest.Wait() // for the stores' background work
			// Half-full leaves would double the size of the records.
			peak = max(peak, diskspace.Allocated(filepath.Join(f.dir, backup.ObjectsName))+2*f.recordBytes()+fixedBytes)
			f.must(f.Maintenance.Run(t.Context(), maintenance.Options{CheckInterval: background.FleetInterval}))
			f.must(f.Compact.Run(t.Context()))
			if f.elapsed%compact.RepackInterval == 0 {
				f.must(f.Compact.Repack(t.Context()))
			}
			lastHour := min(sent, int64(sqsapi.KeepDeleted/batchInterval-1)*batchMessages)
			f.wantReadable("drained", queue.Offset(sent-lastHour))
			merged, err := f.objects.List(t.Context(), blob.PrefixSegments, "", 1)
			if err != nil || len(merged.Objects) > 0 {
				t.Fatalf("%v: got the merged objects %v and %v, want none", f, merged.Objects, err)
			}
		}
		hours, written := float64(peak)/float64(hourOfTraffic), f.objects.Stats().BytesWritten
		t.Logf("the peak is %.2f hours of traffic, and the object store has written %d bytes for a message", hours, written/sent)
		if hours < 2 || hours > 2.5 {
			t.Errorf("the peak is %.2f hours of traffic, want 2 (retention and grace period) to 2.5", hours)
		}
		if written > sent*bodyBytes*11/10 {
			t.Errorf("the object store has written %d bytes for %d bytes of bodies, want each body once", written, sent*bodyBytes)
		}
		f.fsck(f.records)
	})
}

// recordBytes returns the size of all records.
func (f *folder) recordBytes() (sum int64) {
	for scanned, err := range meta.ScanAll(f.t.Context(), f.records) {
		f.must(err)
		sum += int64(scanned.Size)
	}
	return sum
}

// wantReadable checks that the message at an offset of a topic's only segment can be replayed.
func (m *mix) wantReadable(topic string, offset queue.Offset) {
	opened, err := m.Catalog.Open(m.t.Context(), topic)
	m.must(err)
	got, err := m.LogRead.Records(m.t.Context(), logread.RecordsRequest{Topic: topic, Segment: opened.Open[0].ID, Offset: offset, Limit: 1})
	m.must(err)
	if len(got.Deliveries) != 1 || got.Deliveries[0].Offset != offset {
		m.t.Fatalf("%v: the message at offset %d is no longer readable", m, offset)
	}
}
