package jobqueue

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file lets operations on messages take the ID of a job. An ID counts as that of a message first, so only one that a delay or a
// retry has outdated costs a lookup, and only in a job queue.

// WithMessage calls stored with the message that id names. If there is none and the topic belongs to a job queue, it treats id as a
// job ID. It then calls stored with the job's current message, its dead letter or its result, or delayed if the job is not due yet.
//
// Errors: Invalid; NotFound with CodeMessageNotFound; those of the calls and of lookup.Service.Resolve.
func (s *Service) WithMessage(ctx context.Context, topic, id string, stored func(queue.MessageID) error, delayed func(queue.DelayedID) error) error {
	first, notFound := queue.ParseMessageID(id)
	if notFound == nil {
		notFound = stored(first)
		if queue.CodeOf(notFound) != queue.CodeMessageNotFound {
			return notFound
		}
	} else if !isDelayedID(id) {
		return queue.Invalid("id", nil, "is malformed; use the ID that the submit or send returned")
	}
	m, err := s.Catalog.Open(ctx, topic)
	if err != nil {
		return err
	}
	var job lookup.Outcome
	switch m.Topic.JobQueueMark().Part {
	case record.PartJobs:
		job, err = findJob(ctx, s.Lookup, topic, id)
	case record.PartDeadLetters:
		job.Job, err = DeadLetterOf(ctx, s.Lookup, m, id)
	case record.PartResults:
		job.Job, err = s.resultOf(ctx, m, id)
	default:
		return notFound
	}
	switch {
	case err != nil:
		return err
	case job.Delayed != queue.DelayedID{}:
		return delayed(job.Delayed)
	case job.Job.Segment != "" && job.Job != first:
		return stored(job.Job)
	case first.Segment != "":
		return notFound
	}
	return &queue.Error{Op: "get message", Subject: id, Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound, Message: "the topic has no message of this job"}
}

// DeadLetterOf returns the dead letter of a failed job, if dead is the topic that the job's queue has created for those. Otherwise, and if
// id is that of a message in dead, it returns the zero ID. The caller needs no right on the queue, because a search of dead tells as much.
func DeadLetterOf(ctx context.Context, lookups *lookup.Service, dead *catalog.Map, id string) (none queue.MessageID, _ error) {
	if dead.Topic.JobQueueMark().Part != record.PartDeadLetters {
		return none, nil
	}
	ctx = catalog.WithCaller(ctx, catalog.Caller{})
	name, err := queueOfJob(ctx, lookups.Catalog, dead, id)
	if name == "" {
		return none, err
	}
	job, err := findJob(ctx, lookups, name, id)
	if letter := job.Failure.DeadLetter; letter != nil && job.Failure.DeadLetterTopic == dead.Name {
		return letter.ID, nil
	}
	return none, err
}

// resultOf returns the message ID of a job's result in a queue's result topic, or the zero ID if there is none.
func (s *Service) resultOf(ctx context.Context, results *catalog.Map, id string) (none queue.MessageID, _ error) {
	ctx = catalog.WithCaller(ctx, catalog.Caller{})
	name, err := queueOfJob(ctx, s.Catalog, results, id)
	if name == "" {
		return none, err
	}
	job, err := findJob(ctx, s.Lookup, name, id)
	if err != nil {
		return none, err
	}
	return s.Lookup.FindResult(ctx, job, results)
}

// queueOfJob returns the name of the queue that owns a result or dead-letter topic. It returns "" if id is malformed or belongs to that topic.
func queueOfJob(ctx context.Context, topics *catalog.Service, companion *catalog.Map, id string) (string, error) {
	if message, err := queue.ParseMessageID(id); err == nil {
		if own, err := companion.Find(ctx, message.Segment); own != nil || err != nil {
			return "", err
		}
	} else if !isDelayedID(id) {
		return "", nil
	}
	// A rename changes the queue's name, and a restore its topic's ID.
	name, _ := OwnerName(companion.Name)
	name = cmp.Or(name, companion.Name)
	switch jobs, err := topics.OpenID(ctx, name, companion.Topic.JobQueueMark().ID); {
	case err == nil:
		return jobs.Name, nil
	case !queue.Is(err, queue.KindNotFound):
		return "", err
	}
	return name, nil
}

// ChangePending is backlog.Service.ChangePending for the messages that ids name, which in a job queue may be the IDs of jobs. It reports
// each unchanged message under the ID that the caller has given.
func (s *Service) ChangePending(ctx context.Context, req backlog.PendingChange, ids []string) (backlog.PendingChanged, []wire.UnchangedMessage, error) {
	if len(ids) > backlog.MaxPendingIDs {
		return backlog.PendingChanged{}, nil, queue.Invalid("ids", backlog.MaxPendingIDs, "must be 1 to %d message IDs, unless all is set", backlog.MaxPendingIDs)
	}
	given := make(map[queue.MessageID]string)
	var notStored []wire.UnchangedMessage
	for i, text := range ids {
		id, err := queue.ParseMessageID(text)
		if err != nil {
			if id, err = s.promotedMessage(ctx, &req, i, text); err != nil {
				return backlog.PendingChanged{}, nil, err
			}
		}
		if id.Segment == "" {
			notStored = append(notStored, wire.UnchangedMessage{ID: text, Reason: "the job has never been due, or is unknown"})
			continue
		}
		req.IDs, given[id] = append(req.IDs, id), text
	}
	if len(req.IDs) == 0 && len(notStored) > 0 && !req.All {
		return backlog.PendingChanged{}, notStored, nil
	}
	res, err := s.Backlog.ChangePending(ctx, req)
	if err == nil && len(res.Unchanged) > 0 {
		err = queue.Unsure(s.changeRetried(ctx, req, &res, given), res.Changed > 0 && !req.DryRun)
	}
	var unchanged []wire.UnchangedMessage
	for _, u := range res.Unchanged {
		unchanged = append(unchanged, wire.UnchangedMessage{ID: given[u.ID], Reason: u.Reason})
	}
	return res, append(unchanged, notStored...), err
}

// promotedMessage returns the current message of the job with a delayed ID, or the zero ID if it has had none. index is the ID's place in the request.
func (s *Service) promotedMessage(ctx context.Context, req *backlog.PendingChange, index int, id string) (queue.MessageID, error) {
	isQueue, err := s.isQueueOf(ctx, req)
	switch {
	case err != nil:
		return queue.MessageID{}, err
	case req.All:
		return queue.MessageID{}, queue.Invalid("ids", nil, "cannot be combined with all")
	case !isQueue || !isDelayedID(id):
		return queue.MessageID{}, queue.Invalid("ids", nil, "item %d is not a message ID", index)
	}
	job, err := findJob(ctx, s.Lookup, req.Topic, id)
	return job.Job, err
}

// changeRetried applies req to the current messages of the jobs that res has left unchanged because they were retried. It adds those to given.
func (s *Service) changeRetried(ctx context.Context, req backlog.PendingChange, res *backlog.PendingChanged, given map[queue.MessageID]string) error {
	if isQueue, err := s.isQueueOf(ctx, &req); !isQueue {
		return err
	}
	req.IDs = nil
	outdated := make(map[queue.MessageID]bool)
	for _, u := range res.Unchanged {
		job, err := findJob(ctx, s.Lookup, req.Topic, u.ID.String())
		if err != nil {
			return err
		}
		outdated[u.ID] = job.Job.Segment != "" && job.Job != u.ID
		if outdated[u.ID] && given[job.Job] == "" {
			req.IDs, given[job.Job] = append(req.IDs, job.Job), given[u.ID]
		}
	}
	res.Unchanged = slices.DeleteFunc(res.Unchanged, func(u backlog.UnchangedMessage) bool { return outdated[u.ID] })
	if len(req.IDs) == 0 {
		return nil
	}
	retried, err := s.Backlog.ChangePending(ctx, req)
	res.Changed, res.Unchanged = res.Changed+retried.Changed, append(res.Unchanged, retried.Unchanged...)
	return err
}

// isQueueOf reports whether req is for the subscription of a job queue.
func (s *Service) isQueueOf(ctx context.Context, req *backlog.PendingChange) (bool, error) {
	if req.Subscription != wire.JobQueueSubscription {
		return false, nil
	}
	m, err := s.Catalog.Open(ctx, req.Topic)
	return err == nil && m.Topic.HoldsJobs(), err
}

// findJob returns the zero Outcome if the topic is no job queue, or does not know the job.
func findJob(ctx context.Context, lookups *lookup.Service, topic, id string) (lookup.Outcome, error) {
	job, err := lookups.Resolve(ctx, topic, id)
	if queue.Is(err, queue.KindNotFound) || queue.CodeOf(err) == queue.CodeNotJobQueue {
		return lookup.Outcome{}, nil
	}
	return job, err
}

func isDelayedID(id string) bool {
	_, err := queue.ParseDelayedID(id)
	return err == nil
}
