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

// maxFailures is the number of consecutive failures after which a mover leaves its redrive to the next run.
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
	movers, errs := s.adopt(ctx, nil)
	for len(movers) > 0 && ctx.Err() == nil {
		mv := slices.MinFunc(movers, func(a, b *mover) int { return a.due.Compare(b.due) })
		if !s.waitUntil(ctx, mv.due) {
			var err error
			movers, err = s.adopt(ctx, movers)
			errs = errors.Join(errs, err)
			continue
		}
		movers = slices.DeleteFunc(movers, func(other *mover) bool { return other == mv })
		more, err := mv.advance(ctx)
		if more {
			movers = append(movers, mv)
		} else if err != nil {
			errs = errors.Join(errs, fmt.Errorf("redrive %s: %w", mv.request.ID, err))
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

// adopt adds a mover for each running redrive that has none.
func (s *Service) adopt(ctx context.Context, movers []*mover) ([]*mover, error) {
	requests := record.RedriveRequests()
	requests.IncludeDamaged = true
	for request, err := range meta.Records[*record.RedriveRequest](ctx, s.Meta, requests) {
		if err != nil {
			return movers, err
		}
		if !slices.ContainsFunc(movers, func(mv *mover) bool { return *mv.request == *request }) {
			movers = append(movers, &mover{Service: s, request: request})
		}
	}
	return movers, nil
}

// mover is one process's state for executing a redrive.
type mover struct {
	*Service
	request *record.RedriveRequest
	// record is the redrive as stored at version, or nil if it has to be read. Every attempt of the next step writes
	// nextVersion, so that the mover recognizes its own write after a lost response.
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
	// dryRun is set if the mover only counts, and commits nothing.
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

// advance runs one step, or reads the record if necessary. It reports whether the mover should continue.
func (mv *mover) advance(ctx context.Context) (more bool, err error) {
	if mv.record == nil {
		more, err = mv.read(ctx)
	} else if more, err = mv.step(ctx); err == nil {
		mv.failures = 0
	}
	if err == nil {
		return more, nil
	}
	mv.record, mv.routes.topics = nil, nil
	mv.failures++
	mv.due = mv.Clock().Add(mv.IDs.Jitter(2 * time.Millisecond << mv.failures))
	return mv.failures < maxFailures, err
}

// read loads the redrive's record. It reports whether the redrive is still running and no other process has run a step
// since this mover's last one.
func (mv *mover) read(ctx context.Context) (bool, error) {
	r, version, err := mv.fetch(ctx, mv.request.Topic, mv.request.ID)
	if err != nil || r.State != record.RedriveRunning || mv.version != 0 && version != mv.version && version != mv.nextVersion {
		return false, err
	}
	mv.setRecord(r, version)
	return true, nil
}

func (mv *mover) setRecord(r *record.Redrive, version meta.Version) {
	if version != mv.version {
		mv.nextVersion = meta.NewVersion(mv.IDs)
	}
	mv.record, mv.version = r, version
	// The redrive whose last step is oldest goes first, so that runs that end early do not all serve the same ones.
	mv.due = max(r.Due, min(r.Modified, mv.Clock.Millis())).Time()
}

// step moves one batch of messages, or ends the redrive.
func (mv *mover) step(ctx context.Context) (more bool, err error) {
	ended := *mv.record
	more, err = mv.move(ctx)
	cause, failed := errors.AsType[*permanentError](err)
	switch tooLarge := queue.Is(err, queue.KindTooLarge); {
	case failed:
		ended.State, ended.Cause, ended.Reason = record.RedriveFailed, cause.code, cause.text
	case queue.Is(err, queue.KindCorrupt), tooLarge && mv.single:
		ended.State, ended.Cause, ended.Reason = record.RedriveFailed, queue.CodeOf(err), err.Error()
	case err != nil || more:
		mv.single = tooLarge
		return true, err
	default:
		ended.State = record.RedriveDone
	}
	deleteRequest := mv.markEnded(&ended)
	put := meta.Put{Record: &ended, If: meta.At(mv.version), Version: meta.NewVersion(mv.IDs)}
	if err := meta.Commit(ctx, mv.Meta, put, deleteRequest); err != nil {
		return false, err
	}
	mv.logEnd(ctx, &ended)
	return false, nil
}

// move plans and commits the next step. more is false if nothing is left to move.
func (mv *mover) move(ctx context.Context) (more bool, _ error) {
	next := *mv.record
	next.Modified = mv.Clock.Millis()
	req, err := mv.openSource(ctx, &next)
	if err != nil {
		return false, err
	}
	return mv.moveFrom(ctx, &next, req)
}

// moveFrom is move for the topic and subscription in req. It advances the record next.
func (mv *mover) moveFrom(ctx context.Context, next *record.Redrive, req reroute.Request) (more bool, err error) {
	if len(next.Filter.IDs) > 0 {
		return mv.moveByID(ctx, next, req)
	}
	if req, err = position(ctx, next, req); err != nil || req.Segment == nil {
		return false, err
	}
	t, err := mv.planStep(ctx, next, req)
	if err != nil {
		return false, err
	}
	next.Segment, next.Offset = req.Segment.ID, max(t.Next, req.Range.Lo)
	if t.End {
		next.After, next.Ends = catalog.SortKey(req.Segment), maps.Clone(next.Ends)
		delete(next.Ends, req.Segment.ID)
	}
	return true, mv.commit(ctx, next, t)
}

// planStep plans a step from the segment and range of req, and counts its messages in next.
func (mv *mover) planStep(ctx context.Context, next *record.Redrive, req reroute.Request) (*reroute.Step, error) {
	mv.fromFork = req.Topic.Topic.Depth > 0
	mv.fromQueue = req.Subscription.Name == record.SQSSubscription
	mv.hasDeadLetterTopic = hasDeadLetterTopic(req.Topic)
	req.Indexed = len(next.Filter.Key)+len(next.Filter.Headers)+len(next.Filter.Search) > 0
	req.Route = func(ctx context.Context, msg *reroute.Candidate) (reroute.Destination, error) {
		return mv.route(ctx, next, msg)
	}
	req.Limit = reroute.MaxMessages
	req.DryRun = mv.dryRun
	switch {
	case mv.dryRun:
		req.Limit = dryRunMessages
	case mv.single:
		req.Limit = 1
	case next.Rate > 0:
		req.Limit = min(req.Limit, next.Rate)
	}
	t, err := mv.Reroute.Plan(ctx, req)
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
func (mv *mover) commit(ctx context.Context, next *record.Redrive, t *reroute.Step) (err error) {
	if mv.dryRun {
		return nil
	}
	put := meta.Put{Record: next, If: meta.At(mv.version), Version: mv.nextVersion}
	if t == nil {
		_, err = mv.Meta.Apply(ctx, put)
	} else {
		err = t.Commit(ctx, put)
	}
	if err == nil {
		mv.setRecord(next, mv.nextVersion)
	}
	return err
}

// openSource returns a request with the redrive's topic and subscription. The topic is reloaded for each step, so that
// no step begins after a purge.
func (mv *mover) openSource(ctx context.Context, r *record.Redrive) (req reroute.Request, err error) {
	if req.Topic, err = mv.Catalog.OpenID(ctx, r.Name, r.Topic); queue.Is(err, queue.KindNotFound) {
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
