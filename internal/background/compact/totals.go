package compact

import "sync/atomic"

// Totals counts the messages that a Service has handled, for the metrics. Work that is repeated after a failure may count twice.
type Totals struct {
	// Merged and Repacked count the messages that were copied into new objects.
	Merged, Repacked atomic.Uint64
	// Released counts the stored copies of messages whose grace period has ended. A merged message has two.
	Released atomic.Uint64
}
