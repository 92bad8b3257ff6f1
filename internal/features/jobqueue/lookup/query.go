package lookup

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file follows a job from the ID of its send to its current state.

// maxAttempts bounds how often the read of one ID starts over because a record has changed. Each of its keys is written at most twice.
const maxAttempts = 32

// The details of jobs that have ended without a result.
const (
	detailNoResult      = "the job was acknowledged without a result or was skipped, or its result_lookup time has passed"
	detailPurged        = "the job was purged"
	detailNotStored     = "the job has expired or was removed from its topic, and has no result within the result_lookup time"
	detailFiltered      = "the job is not for this subscription, because of its filter or a redrive"
	detailLookupEnded   = "the job's result_lookup time has passed"
	detailReplaced      = "the replay after a seek may have replaced the record of the job's outcome"
	detailResultGone    = "the job had a result, which has expired or was removed from the result topic"
	detailOtherTopic    = "the job's result went to an earlier result topic"
	detailExpired       = "the job expired while it was delayed"
	detailDropped       = "the job has expired or was purged while it was delayed"
	detailDelayedCancel = "the job was cancelled or replaced while it was delayed"
	detailJobGone       = "the job was removed from its topic"
)

// query is the lookup of one job.
type query struct {
	*request
	// id is the one that the caller has given.
	id string
	// job is the latest message of the job that has been found. It is zero until the job delayed has been promoted.
	job     queue.MessageID
	delayed queue.DelayedID
	// forwarded is set once a record has led to job, which proves that the topic has had it.
	forwarded bool
	// appended is when that record was written. submitted and progress are those of the job's earlier messages.
	appended, submitted queue.Millis
	progress            []byte
	// delayedKey is nil until the key of the delayed job has been read.
	delayedKey *string
	// edited is the delayed job's place in the delayed index, once that has been read. It differs from delayed after an edit.
	edited queue.DelayedID
	// prefetched, unless nil, has the records for the next read of the index.
	prefetched *indexRead

	// falseAlarms counts the scans that have reported the job although it was pending. Scans leave it out until quietUntil.
	falseAlarms int
	quietUntil  time.Time
}

func (q *query) hasJobID() bool { return q.job.Segment != "" }

// follow returns the job's state.
func (q *query) follow(ctx context.Context) (Outcome, error) { return q.known(q.followToEnd(ctx)) }

// known replaces stateUnknown by an error.
func (q *query) known(out Outcome, err error) (Outcome, error) {
	if err == nil && out.State == stateUnknown {
		return Outcome{}, &queue.Error{
			Op: "look up job", Subject: q.id, Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound, Message: "the outcome is unknown: " + out.Detail,
		}
	}
	return out, err
}

func (q *query) followToEnd(ctx context.Context) (out Outcome, err error) {
	for out.State == "" && err == nil {
		out, err = q.step(ctx)
	}
	return out, err
}

// step either returns the job's state, or advances q.job to a later message and returns an empty State.
func (q *query) step(ctx context.Context) (out Outcome, _ error) {
	read := q.readDelayed
	if q.hasJobID() {
		read = q.readMessage
	}
	err := meta.Retry(ctx, q.IDs, q.id, maxAttempts, func() (err error) {
		out, err = read(ctx)
		return err
	})
	if queue.CodeOf(err) == queue.CodeMessageNotFound {
		if found, err := q.findContinued(ctx); found || err != nil {
			return Outcome{}, err
		}
	}
	if err != nil {
		return Outcome{}, err
	}
	out.Topic, out.Subscription, out.Submitted = q.topic, q.sub, cmp.Or(q.submitted, out.Submitted)
	for _, at := range []*queue.Millis{&out.Started, &out.Ended} {
		if *at != 0 { // clock skew, or a claim that read its clock before the send, can make it earlier
			*at = max(*at, out.Submitted)
		}
	}
	if out.Progress == nil { // a retry continues from the checkpoint
		out.Progress = q.progress
	} else if out.State == "" && q.sub.JobQueue {
		q.progress = out.Progress
	}
	return out, nil
}

func (q *query) errUnknown() error {
	return &queue.Error{
		Op: "look up job", Subject: q.id, Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound,
		Message: "nothing is known of a job with this ID: it belongs to another topic, such as a link's former target, or has ended too long ago",
	}
}

// forward is the step to the message that a promotion or a redrive has appended.
func (q *query) forward(ctx context.Context, to entry) (Outcome, error) {
	id, found, err := q.messageOf(ctx, to)
	q.submitted = cmp.Or(q.submitted, to.job.Submitted)
	switch {
	case err != nil:
		return Outcome{}, err
	case found:
		q.job, q.forwarded, q.appended = id, true, to.rec.Written
		return Outcome{}, nil
	case q.mayBeCommitting(to.rec):
		return Outcome{State: wire.JobPending, Phase: wire.PhaseQueued}, nil
	}
	return q.removed(wire.RemovedPurged, detailJobGone), nil
}

// mayBeCommitting reports whether a record is so recent that it may have become visible before the append in its transaction.
func (q *query) mayBeCommitting(rec *record.JobIndex) bool {
	return q.Clock.Millis().Sub(rec.Written) <= queue.CommitTimeout+queue.ClockSlack
}

// readDelayed is the step for a delayed ID.
func (q *query) readDelayed(ctx context.Context) (Outcome, error) {
	index, err := q.readIndex(ctx)
	if err != nil {
		return Outcome{}, err
	}
	q.submitted = cmp.Or(q.submitted, index.job.Submitted)
	switch {
	case index.rec == nil:
		return q.readDelayedEntry(ctx, index)
	case index.rec.Outcome == record.JobsAppended:
		return q.forward(ctx, index.entry)
	case index.rec.Outcome == record.JobsDeadLettered:
		return Outcome{State: wire.JobDeadLettered, JobDetails: record.JobDetails{Reason: delay.ReasonSealed}, Ended: index.rec.Written}, nil
	case index.rec.Outcome == record.JobsDropped:
		out := q.removed("", detailDropped) // the record was written when the job left the index, which can be later than a purge
		out.Ended = queue.Earlier(q.topic.Topic.OnlyTruncationSince(q.submitted), index.rec.Written)
		return out, nil
	case q.sub.JobQueue:
		return Outcome{State: wire.JobCancelled, JobDetails: index.job.JobDetails, Ended: index.rec.Written}, nil
	}
	return q.removed("", detailDelayedCancel), nil
}

// readDelayedEntry returns the state of a delayed job that has no record.
func (q *query) readDelayedEntry(ctx context.Context, index *snapshot) (Outcome, error) {
	loc, err := q.Delay.Locate(ctx, q.topic, q.delayed)
	now := q.Clock.Millis()
	switch {
	case errors.Is(err, delay.ErrPurged):
		out := q.removed(wire.RemovedPurged, detailDropped)
		out.Submitted, out.Ended = loc.Submitted(), q.topic.Topic.OnlyTruncationSince(loc.Submitted())
		return out, q.confirm(ctx, index)
	case delay.IsGone(err):
		return Outcome{}, cmp.Or(q.confirm(ctx, index), q.errUnknown())
	case err != nil:
		return Outcome{}, err
	}
	q.submitted = loc.Submitted()
	if loc.Expired(now) {
		out := q.removed(wire.RemovedExpired, detailExpired)
		out.Ended = loc.Expires()
		return out, q.confirm(ctx, index)
	}
	q.edited = loc.Place()
	if q.delayedKey == nil {
		key, err := q.Delay.KeyOf(ctx, loc)
		if err != nil {
			return Outcome{}, err
		}
		q.delayedKey = &key
	}
	out := Outcome{State: wire.JobPending, Phase: wire.PhaseQueued, Delayed: q.delayed, JobDetails: record.JobDetails{Key: *q.delayedKey}}
	if loc.Due() > now {
		out.Phase, out.Due = wire.PhaseDelayed, loc.Due()
	}
	return out, nil
}

// readMessage is the step for a message ID.
func (q *query) readMessage(ctx context.Context) (out Outcome, _ error) {
	index, err := q.readIndex(ctx)
	switch {
	case err != nil:
		return Outcome{}, err
	case index.marks.IsCancelled(q.job.Offset): // the marks outlast a seek and the lookup time
		out = Outcome{State: wire.JobCancelled, Job: q.job, JobDetails: index.job.JobDetails, Submitted: index.job.Submitted}
		if index.rec != nil && index.rec.Outcome == record.JobsCancelled {
			out.Ended = index.rec.Written
		}
	case index.rec != nil && index.rec.Round == q.sub.ID:
		out, err = q.outcomeIn(ctx, index)
	default:
		out, err = q.readCursor(ctx, index)
	}
	out.Progress = index.progress.ValueFor(q.sub, q.Clock.Millis())
	return out, err
}

// readCursor is the step for a message that has no record in the current round.
func (q *query) readCursor(ctx context.Context, index *snapshot) (Outcome, error) {
	seg, err := q.findSegment(ctx)
	if err != nil {
		return Outcome{}, err
	}
	status, err := q.Backlog.MessageStatusIn(ctx, q.topic, q.sub, q.job)
	if err != nil {
		return Outcome{}, err
	}
	out := q.describe(status)
	// A job queue's replay does not run the earlier message of a retried job, so the retry decides.
	if out.Phase != "" && (!q.sub.JobQueue || !index.wasRedriven()) {
		return out, nil
	}
	if err := q.confirm(ctx, index); err != nil {
		return Outcome{}, err
	}
	// A record from before a seek still applies unless the job has run again.
	inRound := seg != nil && !q.isPassed(seg)
	ranAgain := inRound && status.State == backlog.MessageFinished && (!q.sub.JobQueue || !index.wasRedriven())
	switch {
	case index.rec != nil && !ranAgain:
		return q.outcomeIn(ctx, index)
	case index.rec == nil && index.wasRedriven() && (!ranAgain || index.redrive.rec.Round == q.sub.ID):
		return q.forward(ctx, index.redrive)
	case seg == nil && !q.forwarded:
		return Outcome{}, q.errUnknown()
	case out.Phase == "":
		out, err = q.withoutRecord(ctx, seg, status, index)
		out.Key, out.Submitted, out.message = string(status.Key), cmp.Or(out.Submitted, status.Created), status
	}
	return out, err
}

// findSegment returns the segment of q.job, or nil. A promotion or a redrive may have led to one that is newer than q.topic.
func (q *query) findSegment(ctx context.Context) (*record.Segment, error) {
	seg, err := q.topic.Find(ctx, q.job.Segment)
	if seg != nil || err != nil || !q.forwarded {
		return seg, err
	}
	m, err := q.Catalog.OpenIDFor(ctx, q.topic, q.sub.Name)
	if err != nil {
		return nil, err
	}
	q.topic = m
	return m.Find(ctx, q.job.Segment)
}

// describe returns the state of a job as its cursor and its message show it. It has no phase if the job has left the cursor.
func (q *query) describe(msg backlog.PendingMessage) Outcome {
	out := Outcome{
		State: wire.JobPending, Job: q.job, JobDetails: record.JobDetails{Key: string(msg.Key), Attempts: msg.Attempts, Reason: msg.Reason}, message: msg,
		Submitted: msg.Created,
	}
	switch msg.State {
	case backlog.PendingReady:
		out.Phase = wire.PhaseQueued
	case backlog.PendingInFlight:
		out.Phase = wire.PhaseRunning
		if q.sub.JobQueue {
			out.Started = msg.Started
		}
	case backlog.PendingWaiting:
		switch {
		case msg.Attempts > 0:
			out.Phase, out.Due = wire.PhaseRetrying, msg.NextAttempt
		case msg.NextAttempt > q.Clock.Millis(): // it was postponed, which is no failure
			out.Phase, out.Due = wire.PhaseDelayed, msg.NextAttempt
		default:
			out.Phase = wire.PhaseQueued
		}
	case backlog.MessageFinished, backlog.MessageNotStored, backlog.MessageFiltered:
	}
	return out
}

// outcomeIn is the step for a message whose record says how it has ended.
func (q *query) outcomeIn(ctx context.Context, index *snapshot) (Outcome, error) {
	out := Outcome{Job: q.job, JobDetails: index.job.JobDetails, recorded: index.entry, Submitted: index.job.Submitted, Ended: index.rec.Written}
	switch rec := index.rec; {
	case index.wasRedriven():
		return q.forward(ctx, index.redrive)
	case rec.Expires <= q.Clock.Millis(): // stores delete expired records late
		return q.forgotten(detailLookupEnded), nil
	case rec.Outcome == record.JobsDeadLettered:
		out.State, out.Topic, out.Subscription = wire.JobDeadLettered, q.topic, q.sub
		if q.sub.JobQueue {
			return q.withDeadLetter(ctx, out)
		}
	case rec.Outcome == record.JobsCancelled:
		out.State = wire.JobCancelled
	case rec.Outcome == record.JobsAcknowledged, q.results == nil:
		out.State = wire.JobSucceeded
	default:
		return q.withResult(ctx, out)
	}
	return out, nil
}

// withDeadLetter completes the outcome of a job that has failed in a job queue. After the lookup time, that lasts as long as the dead letter.
func (q *query) withDeadLetter(ctx context.Context, out Outcome) (Outcome, error) {
	failed := out.recorded.rec.Written
	isRecent := q.Clock.Millis().Sub(failed) < q.sub.ResultLookup
	if failed <= q.sub.LastSeek() && (!isRecent || failed < q.sub.OutcomesSince()) { // the record of a replay may have expired
		return q.forgotten(detailLookupEnded), nil
	}
	letter, found, err := q.FindDeadLetter(ctx, out)
	if found && !isRecent {
		found, err = q.isStored(ctx, letter)
	}
	if !found && !isRecent {
		return q.forgotten(detailLookupEnded), err
	}
	out.Failure = letter.outcome(out.Reason)
	return out, err
}

// isStored reports whether a dead letter is still in its topic, even if it is damaged.
func (q *query) isStored(ctx context.Context, letter DeadLetter) (bool, error) {
	_, err := q.LogRead.NewGetter(letter.Topic, new(0)).Get(ctx, letter.ID)
	switch {
	case queue.CodeOf(err) == queue.CodeMessageNotFound:
		return false, nil
	case queue.Is(err, queue.KindCorrupt):
		return true, nil
	}
	return err == nil, err
}

// withResult completes the outcome of a job that has had a result.
func (q *query) withResult(ctx context.Context, out Outcome) (Outcome, error) {
	out.State, out.Detail = wire.JobFinished, detailResultGone
	if q.sub.JobQueue {
		out.State = wire.JobSucceeded
	}
	if out.recorded.rec.Destination != q.results.ID() {
		out.Detail = detailOtherTopic
		return out, nil
	}
	id, found, err := q.resultOf(ctx, out.recorded)
	if !found {
		if q.mayBeCommitting(out.recorded.rec) {
			out.State, out.Phase, out.Detail, out.Ended = wire.JobPending, wire.PhaseRunning, "", 0
		}
		return out, err
	}
	result, err := q.readResult(ctx, id)
	// A restore that has split a transaction can give the offset to another result.
	if queue.CodeOf(err) == queue.CodeMessageNotFound || err == nil && result.Source.Ref.ID != out.recorded.job.Ref.ID {
		return out, nil
	}
	out.State, out.Detail, out.Result = wire.JobSucceeded, "", result
	return out, err
}

// readResult reads a message of the result topic. If it comes by reference, its URL shows no other result of its batch.
func (q *query) readResult(ctx context.Context, id queue.MessageID) (*logview.Delivery, error) {
	d, err := q.resultReader.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	if d.Presigned == nil || d.Ref.Kind != record.RefBatch {
		return &d, nil
	}
	run := &logview.Run{Segment: id.Segment, Loc: d.Source, OffsetRange: record.OffsetRange{Lo: id.Offset, Hi: id.Offset + 1}}
	return q.Views.Presign(ctx, run, true)
}
