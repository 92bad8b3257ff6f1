package move

import (
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file records moves for lookups (see package lookup). Its functions take messages for which Ops has been called.

// endAsDeadLetters returns the ops that count dead letters, and say why and where they were moved.
func (s *Mover) endAsDeadLetters(from Source, guard meta.Key, msgs []Message, to *catalog.Map, at queue.Millis) []meta.Op {
	jobs := make([]record.IndexedJob, len(msgs))
	for i := range msgs {
		msg := &msgs[i]
		details := record.JobDetails{Key: string(msg.key), Attempts: msg.attempts, Reason: msg.reason}
		jobs[i] = record.IndexedJob{Position: uint64(msg.Offset), Ref: msg.appended, JobDetails: details, Submitted: msg.Loc.Ref.Created}
	}
	failed := record.Ending{
		How: record.EndDeadLettered, Segment: from.Segment.ID, Jobs: jobs, Count: len(jobs),
		Keep: from.Subscription.FailureLifetime(to.Topic), DeadLetterTopic: to.ID(), Committed: at,
	}
	return record.EndJobs(from.Subscription, guard, s.Clock.Millis(), s.IDs, failed)
}

// FailedJob is the job of a dead letter, in a subscription with lookups.
type FailedJob struct {
	Subscription *record.Subscription
	ID           queue.MessageID
	// If is the condition on the job's record in the redrive index, and Version the one that the record gets.
	If      meta.Condition
	Version meta.Version
}

// IndexRedrives returns the ops that lead from failed jobs to the messages that continue them in a topic.
func (s *Mover) IndexRedrives(msgs []Message, to *catalog.Map, at queue.Millis) (puts []meta.Op) {
	now, seen := s.Clock.Millis(), make(map[meta.Key]bool)
	for i := len(msgs) - 1; i >= 0; i-- { // after a seek, a job can have several dead letters, of which the last counts
		job := msgs[i].Continues
		if job == nil || seen[record.RedriveIndexKey(job.Subscription, job.ID)] {
			continue
		}
		seen[record.RedriveIndexKey(job.Subscription, job.ID)] = true
		retried := record.IndexedJob{Position: uint64(job.ID.Offset), Ref: msgs[i].appended, Submitted: msgs[i].Loc.Ref.Created}
		puts = append(puts, record.EndJobs(job.Subscription, meta.Key{}, now, s.IDs, record.Ending{
			How: record.EndRetried, Segment: job.ID.Segment, Jobs: []record.IndexedJob{retried},
			Keep: job.Subscription.ForwardingLifetime(to.Topic), Committed: at, Failed: msgs[i].Loc.Ref.VisibleAt(), If: job.If, Version: job.Version,
		})...)
	}
	return record.WithUnlocatedJobs(puts, to.ID(), s.IDs)
}
