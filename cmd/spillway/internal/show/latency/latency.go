// Package latency records durations in a histogram of constant size.
//
// Each bucket is about 1/32 as wide as the values it holds, so percentiles are accurate to about 3%.
package latency

import (
	"math/bits"
	"sync/atomic"
	"time"
)

const (
	subBits = 5
	subs    = 1 << subBits
	buckets = (64 - subBits) * subs
)

// Histogram counts durations. The zero value is ready to use. It is safe for concurrent use.
type Histogram struct {
	counts [buckets]atomic.Uint64
	max    atomic.Int64
}

// Add counts d. A negative duration counts as zero.
func (h *Histogram) Add(d time.Duration) {
	d = max(d, 0)
	h.counts[bucketOf(uint64(d))].Add(1)
	for {
		old := h.max.Load()
		if int64(d) <= old || h.max.CompareAndSwap(old, int64(d)) {
			return
		}
	}
}

// bucketOf returns the bucket of v. Values below subs have one bucket each. Larger values are grouped by their highest
// subBits+1 bits.
func bucketOf(v uint64) int {
	if v < subs {
		return int(v)
	}
	shift := bits.Len64(v) - subBits - 1
	return shift*subs + int(v>>shift)
}

// upperBound returns the largest value in bucket i.
func upperBound(i int) uint64 {
	if i < 2*subs {
		return uint64(i)
	}
	shift := i/subs - 1
	return uint64(i-shift*subs+1)<<shift - 1
}

// Summary holds the statistics of a histogram for a report.
type Summary struct {
	Count uint64  `json:"count"`
	P50   float64 `json:"p50_seconds"`
	P99   float64 `json:"p99_seconds"`
	Max   float64 `json:"max_seconds"`
}

// Summary returns the current statistics.
func (h *Histogram) Summary() Summary {
	var counts [buckets]uint64
	var total uint64
	for i := range counts {
		counts[i] = h.counts[i].Load()
		total += counts[i]
	}
	longest := time.Duration(h.max.Load())
	at := func(fraction float64) float64 {
		want := uint64(fraction*float64(total) + 0.5)
		var seen uint64
		for i, n := range counts {
			seen += n
			if n > 0 && seen >= want {
				return min(time.Duration(upperBound(i)), longest).Seconds()
			}
		}
		return 0
	}
	return Summary{Count: total, P50: at(0.5), P99: at(0.99), Max: longest.Seconds()}
}
