package produce

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Result is the result of a produce request. Its runs cover each message of the request exactly once.
type Result struct {
	Runs []Run
	// Replayed says that this is the stored result of an earlier request with the same Idempotency-Key.
	Replayed bool
}

// Run is the result of consecutive messages of a request that became consecutive messages of one segment, or of one
// entry of the delayed index.
type Run struct {
	// First and Count are positions among the request's messages. For ProduceBatch they follow the order of the batch's
	// records.
	First, Count int
	// ID is the id of the first message, and the others have the following offsets. It is unset for delayed messages.
	ID queue.MessageID
	// Delayed is the id of the first message in the delayed index, and the others have the following indexes. It is nil
	// unless the messages are delayed.
	Delayed *queue.DelayedID
	// Created is the commit time, Visible is when the messages become claimable, and Expires is when they expire (0 for
	// never). All messages of a run have the same times.
	Created, Visible, Expires queue.Millis
	Warnings                  []Warning
	// Duplicate says that the messages were not stored, because messages with their dedup ids already are. The ids and
	// times are those of the originals.
	Duplicate bool
	// OtherScope says that the originals were produced with the opposite DedupPerKey. The stored result of an
	// Idempotency-Key omits it: only the SQS API sets Request.DedupBothScopes, and that API has no such keys.
	OtherScope bool
	// Err is set if the messages failed. The only other fields that are set then are First and Count.
	Err error
}

// Warning tells the caller that a message was accepted, but may not behave as expected.
type Warning string

// The warnings.
const (
	// WarnDelayIgnored means that the topic is set to ignore delays, so the message is visible at once.
	WarnDelayIgnored Warning = "delay_ignored"
	// WarnExpiresBeforeVisible means that the message's own TTL ends before its delay, so it can never be claimed.
	WarnExpiresBeforeVisible Warning = "expires_before_visible"
)

// messageResult is the result of one message. Planning sets its times or a validation error. The commit adds its id or
// an error.
type messageResult struct {
	err      error
	warnings []Warning
	// created is the time of the attempt that committed the message, which may be an earlier one.
	created queue.Millis
	visible queue.Millis
	expires queue.Millis
	id      queue.MessageID
	delayed *queue.DelayedID

	// dedupHash is the hash of the dedup id. It is empty if the message is not deduplicated.
	dedupHash string
	// neverDuplicate says that the dedup record only gives the message its name.
	neverDuplicate bool
	duplicate      bool
	// otherScopeHash is the hash of the dedup id in the other scope, if the request checks both. otherScope says that
	// the original was found under it.
	otherScopeHash string
	otherScope     bool
	// In a job queue, queueWideHash is the hash that the dedup id had before format 12, and key is the job's.
	queueWideHash string
	key           record.KeyHash
}

// setAppended records where a message was appended, and moves its times to those of the attempt that appended it.
func (r *messageResult) setAppended(id queue.MessageID, at queue.Millis) {
	if r.expires != 0 {
		r.expires = r.expires.Add(at.Sub(r.created))
	}
	r.id, r.created, r.visible = id, at, at
}

// setFromRun reverses mergeResults for message i of a run. The warnings stay those of the message's plan.
func (r *messageResult) setFromRun(run *Run, i int) {
	r.err = run.Err
	r.created, r.visible, r.expires = run.Created, run.Visible, run.Expires
	r.duplicate, r.otherScope = run.Duplicate, run.OtherScope
	if run.Delayed != nil {
		r.delayed = new(*run.Delayed)
		r.delayed.Index += uint32(i)
	} else {
		r.id = queue.MessageID{Segment: run.ID.Segment, Offset: run.ID.Offset + queue.Offset(i)}
	}
}

// mergeResults merges the results of neighboring messages into runs.
func mergeResults(results []messageResult) Result {
	var runs []Run
	for pos := range results {
		r := &results[pos]
		if n := len(runs); n > 0 && continuesRun(&runs[n-1], r) {
			runs[n-1].Count++
			continue
		}
		run := Run{First: pos, Count: 1, Err: r.err}
		if r.err == nil {
			run.Created, run.Visible, run.Expires, run.Warnings = r.created, r.visible, r.expires, r.warnings
			run.Duplicate, run.OtherScope = r.duplicate, r.otherScope
			if r.delayed != nil {
				run.Delayed = new(*r.delayed)
			} else {
				run.ID = r.id
			}
		}
		runs = append(runs, run)
	}
	return Result{Runs: runs}
}

// continuesRun reports whether r is the next message of run.
func continuesRun(run *Run, r *messageResult) bool {
	if run.Err != nil || r.err != nil || run.Duplicate != r.duplicate || run.OtherScope != r.otherScope {
		return false
	}
	if run.Created != r.created || run.Visible != r.visible || run.Expires != r.expires || !slices.Equal(run.Warnings, r.warnings) {
		return false
	}
	if run.Delayed != nil {
		return r.delayed != nil && r.delayed.Entry == run.Delayed.Entry && r.delayed.Visible == run.Delayed.Visible &&
			int(r.delayed.Index) == int(run.Delayed.Index)+run.Count
	}
	return r.delayed == nil && r.id.Segment == run.ID.Segment && r.id.Offset == run.ID.Offset+queue.Offset(run.Count)
}
