package record

import (
	"strconv"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Before format 12, a job queue's dedup IDs applied to the whole queue. Its topic says how long sends must look for such records.

// NoQueueWideDedup is the QueueWideDedupEnd of a job queue that has never had such records.
const NoQueueWideDedup queue.Millis = 1

// NoteQueueWideDedupEnd sets the result of QueueWideDedupEnd.
func (t *Topic) NoteQueueWideDedupEnd(end queue.Millis) {
	// A full section stays unchanged, which only costs sends a read.
	t.Advisory, _ = t.Advisory.With(queueWideDedupTag, strconv.FormatInt(int64(end), 10))
}

// QueueWideDedupEnd returns when the last window of a dedup ID that applies to the whole job queue ends, or 0 if that is unknown.
func (t *Topic) QueueWideDedupEnd() queue.Millis {
	end, _ := strconv.ParseInt(t.Advisory.Get(queueWideDedupTag), 10, 64)
	return queue.Millis(end)
}
