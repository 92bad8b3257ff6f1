package quota

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxDelayedQueries bounds the pages of the delayed index that one measurement reads.
	maxDelayedQueries = 8
	// After a pass, the scan pauses for a second for every entriesPerSecond entries, up to maxScanPause.
	entriesPerSecond = 100
	maxScanPause     = time.Minute
)

// delayedScan sums up a topic's delayed index, which has no stored total. A pass over a large index takes several
// measurements, which use the sums of the previous pass for the part that it has not reached.
type delayedScan struct {
	current, previous []delayedSum
	// next is the sort key at which the pass continues, or empty between passes.
	next    string
	entries int
	// endedAt is when the last pass ended, and stored is topicState.storedDelayed when it began.
	endedAt queue.Millis
	stored  uint64
	purges  uint64
}

// delayedSum is the size of consecutive entries. key and visible are those of the last one.
type delayedSum struct {
	key     string
	visible queue.Millis
	bytes   uint64
}

// bytes returns the size of the delayed messages. stored is topicState.storedDelayed.
func (d *delayedScan) bytes(ctx context.Context, store meta.Store, t *record.Topic, now queue.Millis, stored uint64) (total uint64, _ error) {
	if !t.EverDelayed() {
		return 0, nil
	}
	if t.Purges != d.purges {
		*d = delayedScan{purges: t.Purges}
	}
	// Entries that have become due since they were read count in their segments.
	isDue := func(s delayedSum) bool { return s.visible <= now }
	d.current = slices.DeleteFunc(d.current, isDue)
	d.previous = slices.DeleteFunc(d.previous, isDue)

	tolerance := uint64(t.Config.MaxBacklogBytes) / resolution
	pause := min(time.Duration(d.entries/entriesPerSecond)*time.Second, maxScanPause)
	if d.next == "" && (now.Sub(d.endedAt).Abs() >= pause || stored-d.stored > tolerance) {
		*d = delayedScan{previous: d.current, next: record.DelayedSK(0, ""), stored: stored, purges: d.purges}
	}
	for n := 0; n < maxDelayedQueries && d.next != ""; n++ {
		page, err := record.QueryDelayed(ctx, store, t.ID, t.DelayShards, meta.Range{From: d.next, To: record.DelayedEnd, Limit: meta.MaxQueryLimit})
		if err != nil {
			return 0, err
		}
		d.addPage(page, t, now, tolerance)
	}
	for _, sum := range slices.Concat(d.current, d.previous) {
		total += sum.bytes
	}
	return total, nil
}

func (d *delayedScan) addPage(page meta.Page, t *record.Topic, now queue.Millis, tolerance uint64) {
	for _, item := range page.Items {
		key := item.Record.Key().SK
		d.next = meta.After(key)
		entry, ok := item.Record.(*record.Delayed)
		if !ok || t.Purged(entry) {
			continue
		}
		sum := delayedSum{key, entry.Visible, entry.WaitingBytes()}
		if n := len(d.current); n > 0 && d.current[n-1].bytes+sum.bytes <= tolerance {
			sum.bytes += d.current[n-1].bytes
			d.current = d.current[:n-1]
		}
		d.current = append(d.current, sum)
	}
	d.entries += len(page.Items)
	d.previous = slices.DeleteFunc(d.previous, func(s delayedSum) bool { return !page.More || s.key < d.next })
	if !page.More {
		d.next = ""
		d.endedAt = now
	}
}
