package record

import (
	"cmp"
	"hash/crc32"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the only function that writes the job index and adds to the totals.

// JobEnd is a way in which a job leaves its subscription or the delayed index.
type JobEnd uint8

// The values of JobEnd. The last three do not end the job, but lead to the message that continues it.
const (
	EndAcknowledged JobEnd = iota
	// EndResultStored accompanies the EndAcknowledged that counts the job.
	EndResultStored
	EndDeadLettered
	EndCancelled
	// EndDropped is for delayed jobs that have expired or were purged.
	EndDropped
	EndPromoted
	EndRetried
	// EndForeign counts a message that was redriven to another subscription of the topic.
	EndForeign
)

// Ending has some jobs that end in the same way.
type Ending struct {
	How JobEnd
	// Segment has the jobs. Delayed ones have Topic and Entry instead, which is any ID that differs from theirs only in its Index.
	Segment queue.SegmentID
	Topic   queue.TopicID
	Entry   queue.DelayedID
	// Jobs are added to the index, unless nothing looks them up. They have distinct positions, and may be reordered.
	Jobs []IndexedJob
	// Count is added to the totals.
	Count int
	// Keep is how long the records last, if that is longer than the subscription's lookup time.
	Keep time.Duration
	// DeadLetterTopic, Committed and Failed are as in JobIndex.
	DeadLetterTopic   queue.TopicID
	Committed, Failed queue.Millis
	// If and Version, unless that is 0, are those of the put of a single job.
	If      meta.Condition
	Version meta.Version
}

// effects returns the outcome that the index gets, and the counts.
func (e *Ending) effects() (JobOutcome, JobCounts) {
	switch n, delayed := uint64(e.Count), e.Topic != ""; {
	case e.How == EndAcknowledged:
		return JobsAcknowledged, JobCounts{Succeeded: n}
	case e.How == EndDeadLettered && delayed:
		return JobsDeadLettered, JobCounts{DelayedDeadLettered: n}
	case e.How == EndDeadLettered:
		return JobsDeadLettered, JobCounts{DeadLettered: n}
	case e.How == EndCancelled && delayed:
		return JobsCancelled, JobCounts{DelayedCancelled: n}
	case e.How == EndCancelled:
		return JobsCancelled, JobCounts{Cancelled: n}
	case e.How == EndDropped:
		return JobsDropped, JobCounts{}
	case e.How == EndRetried:
		return JobsAppended, JobCounts{Retried: n}
	case e.How == EndForeign:
		return JobsAppended, JobCounts{Foreign: n}
	}
	return JobsAppended, JobCounts{}
}

// EndJobs returns the index records and the totals for the transaction which ends jobs by changing the record at guard. There is at
// most one record for each range of consecutive positions, unless a range of offsets has more than 256, or very large details.
// sub may be nil for delayed jobs that are not counted.
func EndJobs(sub *Subscription, guard meta.Key, now queue.Millis, ids *queue.IDs, endings ...Ending) (ops []meta.Op) {
	sub = cmp.Or(sub, &Subscription{})
	var sum JobCounts
	for i := range endings {
		e := &endings[i]
		outcome, counts := e.effects()
		sum = sum.Plus(counts)
		lifetime := max(sub.ResultLookup, e.Keep)
		if lifetime == 0 || len(e.Jobs) == 0 {
			continue
		}
		index := JobIndex{
			JobIndexID: ResultIndexID(sub, e.Segment), Round: sub.ID, Destination: sub.ResultBinding.ID, Outcome: outcome,
			DeadLetterTopic: e.DeadLetterTopic, Written: now, Expires: now.Add(lifetime), Committed: e.Committed, Failed: e.Failed,
		}
		switch {
		case e.Topic != "":
			index.JobIndexID, index.Round = PromotionIndexID(e.Topic, e.Entry), ""
		case e.How == EndRetried:
			index.JobIndexID, index.Destination = RedriveIndexID(sub, e.Segment), ""
			if sub.JobQueue { // the job would appear to have failed if the record of its failure lasted longer
				index.Expires = max(index.Expires, now.Add(jobQueueAge))
			}
		case sub.Policy().MayReplay:
			moved := sub.Started()
			index.Replayed = slices.ContainsFunc(e.Jobs, func(job IndexedJob) bool { return job.Submitted < moved })
		}
		slices.SortFunc(e.Jobs, func(a, b IndexedJob) int { return cmp.Compare(a.Position, b.Position) })
		for _, rec := range index.partition(e.Jobs) {
			put := meta.Put{Record: rec, If: e.If, Version: e.Version}
			if put.Version == 0 {
				put.Version = meta.NewVersion(ids)
			}
			ops = append(ops, put)
		}
	}
	if !sub.CountsJobs() || sum == (JobCounts{}) {
		return ops
	}
	// Transactions on the same record conflict anyway, so they may as well share their counter.
	shard := crc32.ChecksumIEEE([]byte(guard.PK+guard.SK)) % JobCounterShards
	return append(ops, AddJobs{Round: sub.Round.ID, Shard: int(shard), JobCounts: sum})
}
