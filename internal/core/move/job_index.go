package move

import (
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file records moves for lookups (docs/internals/results.md#lookups). Its functions take messages for which Ops has been called.

// indexDeadLetters returns the ops that say why and where messages were dead-lettered. There are none for a subscription without
// lookups.
func (s *Mover) indexDeadLetters(from Source, msgs []Message, to *catalog.Map, at queue.Millis) []meta.Op {
	if from.Subscription.ResultLookup == 0 {
		return nil
	}
	jobs := make([]record.IndexedJob, len(msgs))
	for i := range msgs {
		msg := &msgs[i]
		details := record.JobDetails{Key: string(msg.key), Attempts: msg.attempts, Reason: msg.reason}
		jobs[i] = record.IndexedJob{Position: uint64(msg.Offset), Ref: msg.appended, JobDetails: details}
	}
	index := record.NewResultIndex(from.Subscription, from.Segment.ID, s.Clock.Millis())
	index.Outcome, index.DeadLetterTopic, index.Committed = record.JobsDeadLettered, to.ID(), at
	return index.Puts(jobs, s.IDs)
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
		if job == nil {
			continue
		}
		sub := job.Subscription
		index := &record.JobIndex{
			JobIndexID: record.RedriveIndexID(sub, job.ID.Segment), Pivot: uint64(job.ID.Offset), Round: sub.ID,
			Written: now, Expires: now.Add(sub.ForwardingLifetime(to.Topic)), Committed: at, Failed: msgs[i].Loc.Ref.VisibleAt(),
			Refs: []record.IndexedRef{msgs[i].appended}, Runs: []record.JobRun{{Position: uint64(job.ID.Offset), Count: 1}},
		}
		if !seen[index.Key()] {
			seen[index.Key()] = true
			puts = append(puts, meta.Put{Record: index, If: job.If, Version: job.Version})
		}
	}
	return record.WithUnlocatedJobs(puts, to.ID(), s.IDs)
}
