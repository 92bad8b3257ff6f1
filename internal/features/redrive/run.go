package redrive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxFailures is the number of consecutive failures after which a job leaves its redrive to the next run.
const maxFailures = 10

// Notify signals Serve and Run that there may be a new redrive.
func (s *Service) Notify() {
	select {
	case s.notified <- struct{}{}:
	default:
	}
}

// Serve calls Run after each Notify, until ctx ends. In between it makes no store call.
func (s *Service) Serve(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.notified:
		}
		if err := s.Run(ctx); err != nil && ctx.Err() == nil {
			s.Logger.WarnContext(ctx, "redrive", "error", err)
		}
	}
}

// Run executes all running redrives, alternating between their steps, until they are finished or ctx ends. It abandons
// a redrive if it sees that another process is working on it. If a redrive's steps keep failing, it leaves that redrive
// to the next run, and returns the joined errors.
func (s *Service) Run(ctx context.Context) error {
	jobs, errs := s.adopt(ctx, nil)
	for len(jobs) > 0 && ctx.Err() == nil {
		j := slices.MinFunc(jobs, func(a, b *job) int { return a.due.Compare(b.due) })
		if !s.waitUntil(ctx, j.due) {
			var err error
			jobs, err = s.adopt(ctx, jobs)
			errs = errors.Join(errs, err)
			continue
		}
		jobs = slices.DeleteFunc(jobs, func(other *job) bool { return other == j })
		more, err := j.advance(ctx)
		if more {
			jobs = append(jobs, j)
		} else if err != nil {
			errs = errors.Join(errs, fmt.Errorf("redrive %s: %w", j.request.ID, err))
		}
	}
	return errs
}

// waitUntil sleeps until due, but at most for a second. That is the longest pause that a rate limit needs, and it
// guards against clock jumps. It returns false, without sleeping, if a Notify is pending.
func (s *Service) waitUntil(ctx context.Context, due time.Time) bool {
	select {
	case <-s.notified:
		return false
	default:
	}
	if wait := min(due.Sub(s.Clock()), time.Second); wait > 0 {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
	return true
}

// adopt adds a job for each running redrive that has none.
func (s *Service) adopt(ctx context.Context, jobs []*job) ([]*job, error) {
	requests := record.RedriveRequests()
	requests.IncludeDamaged = true
	for request, err := range meta.Records[*record.RedriveRequest](ctx, s.Meta, requests) {
		if err != nil {
			return jobs, err
		}
		if !slices.ContainsFunc(jobs, func(j *job) bool { return *j.request == *request }) {
			jobs = append(jobs, &job{Service: s, request: request})
		}
	}
	return jobs, nil
}

// job is one process's state for executing a redrive.
type job struct {
	*Service
	request *record.RedriveRequest
	// record is the redrive as stored at version, or nil if it has to be read. Every attempt of the next step writes
	// nextVersion, so that the job recognizes its own write after a lost response.
	record               *record.Redrive
	version, nextVersion meta.Version
	due                  time.Time
	failures             int
	// single limits the next step to one message, because several were too large for a head.
	single bool
	// fromFork is set if the topic with the dead letters is a fork, and fromQueue if it is an SQS queue.
	fromFork, fromQueue bool
	// hasDeadLetterTopic is set if a subscription of that topic has a dead-letter topic of its own.
	hasDeadLetterTopic bool
	// dryRun is set if the job only counts, and commits nothing.
	dryRun bool
	routes routeCache
}

// permanentError is a reason why a message cannot be moved that retrying would not fix. If a step returns one, the
// redrive fails.
type permanentError struct {
	code queue.Code
	text string
}

// Error implements error.
func (e *permanentError) Error() string { return e.text }

func topicDeleted(topic string) error {
	return &permanentError{queue.CodeTopicNotFound, fmt.Sprintf("the topic %q was deleted", topic)}
}

func outOfScope(what string) error {
	return &permanentError{queue.CodeForbidden, what + " is outside the prefixes of the token that started the redrive"}
}

// advance runs one step, or reads the record if necessary. It reports whether the job should continue.
func (j *job) advance(ctx context.Context) (more bool, err error) {
	if j.record == nil {
		more, err = j.read(ctx)
	} else if more, err = j.step(ctx); err == nil {
		j.failures = 0
	}
	if err == nil {
		return more, nil
	}
	j.record, j.routes.topics = nil, nil
	j.failures++
	j.due = j.Clock().Add(j.IDs.Jitter(2 * time.Millisecond << j.failures))
	return j.failures < maxFailures, err
}

// read loads the redrive's record. It reports whether the redrive is still running and no other process has run a step
// since this job's last one.
func (j *job) read(ctx context.Context) (bool, error) {
	r, version, err := j.fetch(ctx, j.request.Topic, j.request.ID)
	if err != nil || r.State != record.RedriveRunning || j.version != 0 && version != j.version && version != j.nextVersion {
		return false, err
	}
	j.setRecord(r, version)
	return true, nil
}

func (j *job) setRecord(r *record.Redrive, version meta.Version) {
	if version != j.version {
		j.nextVersion = meta.NewVersion(j.IDs)
	}
	j.record, j.version = r, version
	// The redrive whose last step is oldest goes first, so that runs that end early do not all serve the same ones.
	j.due = max(r.Due, min(r.Modified, j.Clock.Millis())).Time()
}

// step moves one batch of messages, or ends the redrive.
func (j *job) step(ctx context.Context) (more bool, err error) {
	ended := *j.record
	more, err = j.move(ctx)
	cause, failed := errors.AsType[*permanentError](err)
	switch tooLarge := queue.Is(err, queue.KindTooLarge); {
	case failed:
		ended.State, ended.Cause, ended.Reason = record.RedriveFailed, cause.code, cause.text
	case queue.Is(err, queue.KindCorrupt), tooLarge && j.single:
		ended.State, ended.Cause, ended.Reason = record.RedriveFailed, queue.CodeOf(err), err.Error()
	case err != nil || more:
		j.single = tooLarge
		return true, err
	default:
		ended.State = record.RedriveDone
	}
	deleteRequest := j.markEnded(&ended)
	put := meta.Put{Record: &ended, If: meta.At(j.version), Version: meta.NewVersion(j.IDs)}
	if err := meta.Commit(ctx, j.Meta, put, deleteRequest); err != nil {
		return false, err
	}
	j.logEnd(ctx, &ended)
	return false, nil
}

// move plans and commits the next step. more is false if nothing is left to move.
func (j *job) move(ctx context.Context) (more bool, _ error) {
	next := *j.record
	next.Modified = j.Clock.Millis()
	req, err := j.openSource(ctx, &next)
	if err != nil {
		return false, err
	}
	return j.moveFrom(ctx, &next, req)
}

// moveFrom is move for the topic and subscription in req. It advances the record next.
func (j *job) moveFrom(ctx context.Context, next *record.Redrive, req reroute.Request) (more bool, err error) {
	if len(next.Filter.IDs) > 0 {
		return j.moveByID(ctx, next, req)
	}
	if req, err = position(ctx, next, req); err != nil || req.Segment == nil {
		return false, err
	}
	t, err := j.planStep(ctx, next, req)
	if err != nil {
		return false, err
	}
	next.Segment, next.Offset = req.Segment.ID, max(t.Next, req.Range.Lo)
	if t.End {
		next.After, next.Ends = catalog.SortKey(req.Segment), maps.Clone(next.Ends)
		delete(next.Ends, req.Segment.ID)
	}
	return true, j.commit(ctx, next, t)
}

// planStep plans a step from the segment and range of req, and counts its messages in next.
func (j *job) planStep(ctx context.Context, next *record.Redrive, req reroute.Request) (*reroute.Step, error) {
	j.fromFork = req.Topic.Topic.Depth > 0
	j.fromQueue = req.Subscription.Name == record.SQSSubscription
	j.hasDeadLetterTopic = hasDeadLetterTopic(req.Topic)
	req.Indexed = len(next.Filter.Key)+len(next.Filter.Headers)+len(next.Filter.Search) > 0
	req.Route = func(ctx context.Context, msg *reroute.Candidate) (reroute.Destination, error) {
		return j.route(ctx, next, msg)
	}
	req.Limit = reroute.MaxMessages
	req.DryRun = j.dryRun
	switch {
	case j.dryRun:
		req.Limit = dryRunMessages
	case j.single:
		req.Limit = 1
	case next.Rate > 0:
		req.Limit = min(req.Limit, next.Rate)
	}
	t, err := j.Reroute.Plan(ctx, req)
	if err != nil {
		return nil, err
	}
	next.Moved += uint64(t.Moved)
	next.Skipped += uint64(t.Busy)
	if t.Busy > 0 {
		next.Reason = "a consumer had claimed the message, or released it with a delay"
	}
	if next.Rate > 0 {
		next.Due = next.Modified + queue.Millis((t.Moved*1000+next.Rate-1)/next.Rate)
	}
	return t, nil
}

// commit writes the redrive's next state, in one transaction with t unless that is nil.
func (j *job) commit(ctx context.Context, next *record.Redrive, t *reroute.Step) (err error) {
	if j.dryRun {
		return nil
	}
	put := meta.Put{Record: next, If: meta.At(j.version), Version: j.nextVersion}
	if t == nil {
		_, err = j.Meta.Apply(ctx, put)
	} else {
		err = t.Commit(ctx, put)
	}
	if err == nil {
		j.setRecord(next, j.nextVersion)
	}
	return err
}

// openSource returns a request with the redrive's topic and subscription. The topic is reloaded for each step, so that
// no step begins after a purge.
func (j *job) openSource(ctx context.Context, r *record.Redrive) (req reroute.Request, err error) {
	if req.Topic, err = j.Catalog.OpenID(ctx, r.Name, r.Topic); queue.Is(err, queue.KindNotFound) {
		return req, topicDeleted(r.Name)
	} else if err != nil {
		return req, err
	}
	if !r.Scope.Covers(req.Topic.Name) {
		return req, outOfScope("the topic's new name")
	}
	if err := req.Topic.DamagedSubscriptions[r.Subscription]; err != nil {
		return req, err
	}
	sub := req.Topic.Subscriptions[r.Subscription]
	if sub == nil || sub.ID != r.SubscriptionID {
		return req, &permanentError{queue.CodeConflict, fmt.Sprintf("the subscription %q was purged, moved or deleted", r.Subscription)}
	}
	req.Subscription = sub
	return req, nil
}

// position adds the segment and range of the next step to req. Its Segment stays nil if the redrive is complete.
func position(ctx context.Context, r *record.Redrive, req reroute.Request) (reroute.Request, error) {
	for limit := 1; ; limit = meta.MaxQueryLimit {
		segs, err := req.Topic.List(ctx, r.After, limit, false)
		if err != nil || len(segs) == 0 {
			return req, err
		}
		for _, seg := range segs {
			end, bounded := r.Ends[seg.ID]
			switch {
			case seg.Epoch > r.Epoch:
				return req, nil
			case req.Subscription.StartsAfter(seg), bounded && end == 0:
				r.After = catalog.SortKey(seg)
				continue
			case !bounded:
				end = queue.MaxOffset
			}
			req.Segment, req.Range.Hi = seg, end
			if seg.ID == r.Segment {
				req.Range.Lo = r.Offset
			}
			return req, nil
		}
	}
}
