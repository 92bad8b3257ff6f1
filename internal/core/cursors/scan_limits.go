package cursors

import "github.com/spillway-mq/spillway/internal/store/meta/record"

// This file decides when a scan stops although the response has capacity left.

const (
	// MaxBacklogSkips replaces MaxScanSkips in a scan that may skip a backlog. Skipping a message whose key is cached takes a
	// fraction of a microsecond, whereas moving it to a chain takes writes. A claim therefore looks for other keys behind the
	// backlog first, and later claims move the backlog.
	MaxBacklogSkips = 128_000
	// maxBacklogBytes is the size up to which a first record may hold a backlog. It exceeds what a split of randomly
	// interleaved keys leaves in the record, and is far enough from DynamoDB's limit for that to be added once more.
	maxBacklogBytes = 150_000
	// minReads is how many rounds of reads a scan makes even after its deadline, so that every scan makes progress.
	minReads = 4
)

// MayHoldBacklog reports whether a record may have more than MaxScanSkips blocked messages. Every message that is claimed from
// among them adds entries, so a large record has to be split first.
func MayHoldBacklog(cur *record.Cursor) bool {
	return cur.Leaf == "" && cur.EstimatedSize() <= maxBacklogBytes
}

// Finished reports whether the response is full or the scan has reached one of its limits.
func (sc *Scanner) Finished() bool {
	return sc.Filled || sc.AtActiveKeys || sc.Stalled || sc.Truncated() || sc.SkipLimitReached()
}

// Truncated reports whether the scan has reached a limit of its own, so that another scan may find more.
func (sc *Scanner) Truncated() bool {
	skipsLeft := sc.SkipsLeft
	if sc.SkipsBacklog && !sc.AtInFlightLimit {
		skipsLeft += MaxBacklogSkips - MaxScanSkips
	}
	return skipsLeft <= 0 || sc.RefsLeft <= 0 || sc.TimedOut
}

// Skips returns how many messages the scan has skipped, unless a rule has replaced SkipsLeft.
func (sc *Scanner) Skips() int { return max(0, MaxScanSkips-sc.SkipsLeft) }

// NoteLookup is called by a rule that has read the store. The next scan would repeat the lookup, so the deadline applies only once
// so many messages are blocked that a split will move them.
func (sc *Scanner) NoteLookup() {
	if sc.Skips() > MaxWaiting {
		sc.noteRead()
	}
}

// noteRead counts one round of store reads, and ends the scan if its deadline has passed.
func (sc *Scanner) noteRead() {
	sc.reads++
	sc.TimedOut = sc.TimedOut || sc.reads >= minReads && sc.Deadline.Passed()
}
