package record

import (
	"encoding/binary"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// NewSegmentIDs returns the IDs for n segments that are created together, in ascending order. Such segments are listed by ID,
// which is then the order of their slot ranges.
func NewSegmentIDs(source *queue.IDs, n int) []queue.SegmentID {
	ids := make([]queue.SegmentID, n)
	for i := range ids {
		ids[i] = source.Segment()
	}
	slices.Sort(ids)
	return ids
}

// SequentialEntryID returns the ID of the n-th delayed entry that a request writes at the given time. Entries with the same
// visible time are promoted in the order of their IDs, which is that of the times and then of n.
func SequentialEntryID(at queue.Millis, n int, nonce [16]byte) queue.EntryID {
	// An ID consists of the last 10 bytes: 42 bits for the time, 14 for n, which is below queue.MaxBatchRecords, and 24 of
	// the nonce.
	binary.BigEndian.PutUint64(nonce[5:], uint64(at)<<14|uint64(n))
	return queue.EntryIDOf(nonce)
}
