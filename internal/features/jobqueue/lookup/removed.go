package lookup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file describes the jobs that have left their subscription without a record of their outcome.
//
// A purge, a seek and an expiry write nothing for each job, because a purge would then take as long as its backlog. But a job
// without a record may also have succeeded before the lookup time. So it counts as removed only if it cannot have ended that long
// ago. The evidence is the time of its ref, the record of its promotion or retry, or a time mark that the compactor has left for
// its segment. For the same reason, a removal has a time only while the ref has the job's expiry, or if just one purge or seek can be the cause.

// stateUnknown is the state of a job in a job queue whose outcome is no longer kept. A message's status reports it, and a lookup
// returns an error instead.
const stateUnknown = "unknown"

// removed returns the outcome of a job that has ended without having succeeded or failed. Outside a job queue, that is wire.JobFinished.
func (q *query) removed(reason, detail string) Outcome {
	if !q.sub.JobQueue {
		return Outcome{State: wire.JobFinished, Job: q.job, Detail: detail}
	}
	return Outcome{State: wire.JobRemoved, Job: q.job, Detail: detail, JobDetails: record.JobDetails{Reason: reason}}
}

// forgotten returns the outcome of a job that has ended in a way that is not known.
func (q *query) forgotten(detail string) Outcome {
	out := q.removed("", detail)
	if q.sub.JobQueue {
		out.State = stateUnknown
	}
	return out
}

// withoutRecord returns the outcome of a job that has neither a record nor a place in its cursor. seg may be nil.
func (q *query) withoutRecord(ctx context.Context, seg *record.Segment, msg backlog.PendingMessage, index *snapshot) (Outcome, error) {
	switch {
	case msg.State == backlog.MessageFiltered:
		return q.forgotten(detailFiltered), nil
	case !q.sub.JobQueue && msg.State == backlog.MessageNotStored:
		return q.forgotten(detailNotStored), nil
	case !q.sub.JobQueue:
		return q.forgotten(detailNoResult), nil
	case seg == nil, q.sub.Policy().Forwards: // a forward writes no records for a batch that has partly failed
		return q.forgotten(detailLookupEnded), nil
	}
	times, err := q.readTimes(ctx, seg, msg)
	since := max(q.appended, seg.AppendedSince(q.job.Offset), times.visible)
	switch {
	case err != nil:
		return Outcome{}, err
	case since < q.sub.OutcomesSince() || q.Clock.Millis().Sub(since)+min(queue.ClockSlack, q.sub.ResultLookup/2) >= q.sub.ResultLookup:
		return q.forgotten(detailLookupEnded), nil
	case index.mayBeReplaced && since <= q.sub.LastSeek():
		return q.forgotten(detailReplaced), nil
	}
	out := q.whyRemoved(seg, msg)
	out.Submitted, out.Ended = times.submitted, times.expired
	if q.isPassed(seg) || q.isTruncated(seg) {
		out.Ended = q.sub.OnlyRemovalSince(q.topic.Topic, since)
	}
	return out, nil
}

// jobTimes are the times that a job's ref has. They are 0 without that ref, and expired also for a job that has not expired.
type jobTimes struct{ submitted, visible, expired queue.Millis }

// readTimes reads the ref only if the message's status has not, or does not say enough. A purge hides the ref at once, but the segment gets
// its time mark only when the compactor deletes the ref.
func (q *query) readTimes(ctx context.Context, seg *record.Segment, msg backlog.PendingMessage) (jobTimes, error) {
	if msg.Created != 0 && msg.State != backlog.MessageNotStored {
		return jobTimes{submitted: msg.Created, visible: msg.Visible}, nil
	}
	v := q.Views.NewView(q.topic, seg, q.Clock.Millis())
	loc, stored, err := v.RefAt(ctx, q.job.Offset)
	if logview.IsUnreadable(err) {
		return jobTimes{}, nil
	}
	if !stored || loc.Ref.Dropped() { // a placeholder has the time of a later job
		return jobTimes{}, err
	}
	expires := loc.Ref.MaxExpires
	if loc.Ref.MinExpires != expires {
		entries, err := v.IndexEntries(ctx, loc, record.OffsetRange{Lo: q.job.Offset, Hi: q.job.Offset + 1})
		if err != nil {
			return jobTimes{}, err
		}
		expires = 0
		if entries != nil {
			expires = entries[0].Expires
		}
	}
	times := jobTimes{submitted: loc.Ref.Created, visible: loc.Ref.VisibleAt()}
	expires = queue.Earlier(expires, v.Retention.ExpiresAt(loc.Ref))
	if expires <= v.Now {
		times.expired = expires
	}
	return times, nil
}

// isPassed reports whether the job precedes the position of the subscription's last seek or purge.
func (q *query) isPassed(seg *record.Segment) bool {
	return q.sub.StartsAfter(seg) || q.job.Offset < q.sub.Cut[seg.ID]
}

func (q *query) isTruncated(seg *record.Segment) bool {
	return q.job.Offset < q.topic.Topic.Start.At(seg.ID, seg.Epoch).Offset
}

func (q *query) whyRemoved(seg *record.Segment, msg backlog.PendingMessage) Outcome {
	sub, topic, passed := q.sub, q.topic.Topic, q.isPassed(seg)
	switch {
	case passed && sub.CancelsByPurge(topic):
		return Outcome{State: wire.JobCancelled, Job: q.job}
	case passed && sub.Round.Before == 0, q.isTruncated(seg):
		return q.removed(wire.RemovedPurged, detailPurged)
	case passed && sub.ID == sub.Round.ID && sub.Modified == sub.Started():
		return q.removed(wire.RemovedSkipped, "a seek has skipped the job")
	case passed:
		return q.removed("", "the job was purged, or skipped by a seek")
	case msg.State == backlog.MessageNotStored && topic.Config.Retention.Bytes == 0 && topic.Config.Compaction == "":
		return q.removed(wire.RemovedExpired, "the job has expired")
	}
	return q.removed("", detailJobGone)
}
