package admission

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// floodRule withholds the runs that a fair subscription passes over.
type floodRule struct {
	admitAll
	floods []record.OffsetRange
}

// DeferFloods makes a scan pass over runs, which must be sorted and disjoint. Each must lie within one entry of the cursor, or among the
// new messages.
func DeferFloods(sc *cursors.Scanner, floods []record.OffsetRange) {
	sc.AddRule(&floodRule{floods: floods}, cursors.Offsets)
}

func (f *floodRule) Withheld(r record.OffsetRange) record.OffsetRange {
	i, _ := slices.BinarySearchFunc(f.floods, r.Lo, func(flood record.OffsetRange, off queue.Offset) int { return cmp.Compare(flood.Lo, off) })
	if i == len(f.floods) || f.floods[i].Hi > r.Hi {
		return record.OffsetRange{}
	}
	return f.floods[i]
}

// Deferral collects the messages of floods, until enough others have been found.
type Deferral struct {
	// Wanted is how many other messages are enough. Chains is set if the subscription tracks keys.
	Wanted int
	Chains bool
	// LastKey is the key of the previous message, if that is deferred.
	LastKey logview.KeyHash

	Deferred []record.OffsetRange
	// Entries estimates the entries that Deferred will take in the cursor.
	Entries int
	// SeenTo is the end of the messages that may take turns.
	SeenTo queue.Offset

	quiet int
	// separated holds the keys whose first message was left out.
	separated []logview.KeyHash
}

// FoundEnough reports whether the messages that are not deferred can fill the response.
func (d *Deferral) FoundEnough() bool { return d.quiet >= d.Wanted }

// DeferNoisy defers the messages of noisy keys. keys belong to consecutive messages, starting at first. Without chains, it leaves out the
// first message of a flood that adjoins another key's. The flood is then a separate entry of the cursor, where turns can find it.
func (d *Deferral) DeferNoisy(first queue.Offset, keys []logview.KeyHash, noisy map[logview.KeyHash]bool) {
	for i := 0; i < len(keys) && (!d.FoundEnough() || !noisy[keys[i]]); i++ {
		off, key, previous := first+queue.Offset(i), keys[i], d.LastKey
		if len(d.Deferred) > 0 || noisy[key] {
			d.SeenTo = off + 1
		}
		if !noisy[key] {
			d.quiet, d.LastKey = d.quiet+1, logview.NoKey
			continue
		}
		d.LastKey = key
		switch {
		case key == previous:
		case previous == logview.NoKey, d.Chains:
			d.Entries++
		case i+1 < len(keys) && keys[i+1] == key && !slices.Contains(d.separated, key):
			d.separated = append(d.separated, key)
			continue
		}
		d.Deferred = rangeset.Append(d.Deferred, record.OffsetRange{Lo: off, Hi: off + 1})
	}
}

// CountKeys counts the messages of each key, and also returns the largest count.
func CountKeys(keys []logview.KeyHash) (counts map[logview.KeyHash]int, largest int) {
	counts = make(map[logview.KeyHash]int)
	for _, key := range keys {
		if key != logview.NoKey {
			counts[key]++
			largest = max(largest, counts[key])
		}
	}
	return counts, largest
}

// IsEvenLoad reports whether a quarter of a window belongs to keys that do not flood, but have more than half as many messages as the
// largest. Chance then decides which keys pass the threshold. Deferring those would gain little, and scatter all claims over many batches.
func IsEvenLoad(counts map[logview.KeyHash]int, largest, window int) bool {
	similar := 0
	for _, n := range counts {
		if n < window/20 && 2*n > largest {
			similar += n
		}
	}
	return 4*similar >= window
}
