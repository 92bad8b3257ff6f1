package host

import (
	"math"
	"runtime/debug"

	"github.com/spillway-mq/spillway/internal/features/trigger"
)

// limitMemory makes the garbage collector work harder before Lambda would kill the process, unless GOMEMLIMIT is set.
// The remaining third of the memory is for the program's code and Lambda's own processes.
func (c Config) limitMemory() {
	if c.MemoryMiB > 0 && debug.SetMemoryLimit(-1) == math.MaxInt64 { // a negative value only reads the limit
		debug.SetMemoryLimit(int64(c.MemoryMiB) << 20 / 3 * 2)
	}
}

// cacheBytes returns the size of the cache of pages and batches. The functions that claim get more where their memory allows,
// because the claims of different keys read the same batches.
func (c Config) cacheBytes() int64 {
	const (
		minBytes, maxBytes = 8 << 20, 64 << 20
		// Requests and dispatchers can use all of requiredMiB, and most of what lies above it.
		requiredMiB, share = 256, 6
	)
	if c.Function != "consume" && c.Function != "sqs" {
		return minBytes
	}
	return min(minBytes+int64(max(c.MemoryMiB-requiredMiB, 0))<<20/share, maxBytes)
}

// maxHeldBytes returns trigger.Hooks.MaxHeldBytes for the function's memory size. It reaches the default at 512 MiB.
func (c Config) maxHeldBytes() int64 {
	const (
		// otherMiB is kept for everything but the bodies. A dispatcher needs up to copies times the size of its bodies,
		// for the stored objects, the events and garbage.
		otherMiB, copies = 128, 6
		minBytes         = 2 * maxInlineBytes
	)
	if c.MemoryMiB == 0 {
		return trigger.DefaultMaxHeldBytes
	}
	return min(max(int64(c.MemoryMiB-otherMiB)<<20/copies, minBytes), trigger.DefaultMaxHeldBytes)
}
