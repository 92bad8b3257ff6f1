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
	Current  []delayedSum `json:"current"`
	Previous []delayedSum `json:"previous"`
	// Next is the sort key at which the pass continues, or empty between passes.
	Next    string `json:"next"`
	Entries int    `json:"entries"`
	// EndedAt is when the last pass ended.
	EndedAt queue.Millis `json:"ended_at"`
	Purges  uint64       `json:"purges"`

	// stored is topicState.storedDelayed when this process last began a pass.
	stored uint64
	// unpublished says that the scan has advanced since it was last shared.
	unpublished bool
}

// delayedSum is the size of consecutive entries. Key and Visible are those of the last one.
type delayedSum struct {
	Key     string       `json:"key"`
	Visible queue.Millis `json:"visible"`
	Bytes   uint64       `json:"bytes"`
}

// bytes returns the size of the delayed messages. stored is topicState.storedDelayed.
func (d *delayedScan) bytes(ctx context.Context, store meta.Store, t *record.Topic, now queue.Millis, stored uint64) (total uint64, _ error) {
	if !t.EverDelayed() {
		return 0, nil
	}
	if t.Purges != d.Purges {
		*d = delayedScan{Purges: t.Purges}
	}
	// Entries that have become due since they were read count in their segments.
	isDue := func(s delayedSum) bool { return s.Visible <= now }
	d.Current = slices.DeleteFunc(d.Current, isDue)
	d.Previous = slices.DeleteFunc(d.Previous, isDue)

	tolerance := uint64(t.Config.MaxBacklogBytes) / resolution
	pause := min(time.Duration(d.Entries/entriesPerSecond)*time.Second, maxScanPause)
	if d.Next == "" && (now.Sub(d.EndedAt).Abs() >= pause || stored-d.stored > tolerance) {
		*d = delayedScan{Previous: d.Current, Next: record.DelayedSK(0, ""), stored: stored, Purges: d.Purges}
	}
	for n := 0; n < maxDelayedQueries && d.Next != ""; n++ {
		page, err := record.QueryDelayed(ctx, store, t.ID, t.DelayShards, meta.Range{From: d.Next, To: record.DelayedEnd, Limit: meta.MaxQueryLimit})
		if err != nil {
			return 0, err
		}
		d.addPage(page, t, now, tolerance)
	}
	for _, sum := range slices.Concat(d.Current, d.Previous) {
		total += sum.Bytes
	}
	return total, nil
}

func (d *delayedScan) addPage(page meta.Page, t *record.Topic, now queue.Millis, tolerance uint64) {
	for _, item := range page.Items {
		key := item.Record.Key().SK
		d.Next = meta.After(key)
		entry, ok := item.Record.(*record.Delayed)
		if !ok || t.Purged(entry) {
			continue
		}
		sum := delayedSum{key, entry.Visible, entry.WaitingBytes()}
		if n := len(d.Current); n > 0 && d.Current[n-1].Bytes+sum.Bytes <= tolerance {
			sum.Bytes += d.Current[n-1].Bytes
			d.Current = d.Current[:n-1]
		}
		d.Current = append(d.Current, sum)
	}
	d.unpublished = true
	d.Entries += len(page.Items)
	d.Previous = slices.DeleteFunc(d.Previous, func(s delayedSum) bool { return !page.More || s.Key < d.Next })
	if !page.More {
		d.Next = ""
		d.EndedAt = now
	}
}
