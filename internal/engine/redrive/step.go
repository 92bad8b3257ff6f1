package redrive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// job is one process's work on a redrive.
type job struct {
	*Service
	request *record.RedriveRequest
	// record is the redrive at version; nil if it has to be read. All tries of the next step put the version following, by which
	// the job knows its own work after a lost answer.
	record             *record.Redrive
	version, following meta.Version
	due                time.Time
	failures           int
	// single says that the next step moves one message, as several were too large for a head.
	single bool
	routes routes
}

// obstacle is why a message cannot be moved, however often that is tried. One that a step returns ends the redrive.
type obstacle struct {
	code queue.Code
	text string
}

// Error implements error.
func (o *obstacle) Error() string { return o.text }

func deleted(topic string) error {
	return &obstacle{queue.CodeTopicNotFound, fmt.Sprintf("the topic %q was deleted", topic)}
}

func outOfScope(what string) error {
	return &obstacle{queue.CodeForbidden, what + " is outside the prefixes of the token that started the redrive"}
}

// advance takes one step, or reads the record. It reports whether to go on.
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
	return j.failures < maxTries, err
}

// read reports whether the redrive is running, and nobody else has taken a step since this job's last.
func (j *job) read(ctx context.Context) (bool, error) {
	r, version, err := j.fetch(ctx, j.request.Topic, j.request.ID)
	if err != nil || r.State != record.RedriveRunning || j.version != 0 && version != j.version && version != j.following {
		return false, err
	}
	j.saw(r, version)
	return true, nil
}

func (j *job) saw(r *record.Redrive, version meta.Version) {
	if version != j.version {
		j.following = meta.NewVersion(j.IDs)
	}
	j.record, j.version, j.due = r, version, max(r.Due, j.Clock.Millis()).Time()
}

// step moves some messages or ends the redrive.
func (j *job) step(ctx context.Context) (more bool, err error) {
	ended := *j.record
	more, err = j.move(ctx)
	why, failed := errors.AsType[*obstacle](err)
	switch large := queue.Is(err, queue.KindTooLarge); {
	case failed:
		ended.State, ended.Cause, ended.Reason = record.RedriveFailed, why.code, why.text
	case queue.Is(err, queue.KindCorrupt), large && j.single:
		ended.State, ended.Cause, ended.Reason = record.RedriveFailed, queue.CodeOf(err), err.Error()
	case err != nil || more:
		j.single = large
		return true, err
	default:
		ended.State = record.RedriveDone
	}
	return false, j.end(ctx, &ended, j.version)
}

// move makes the next transfer; more is false if there is none.
func (j *job) move(ctx context.Context) (more bool, _ error) {
	next, began := *j.record, j.Clock.Millis()
	req, err := j.position(ctx, &next)
	if err != nil || req.Segment == nil {
		return false, err
	}
	req.Indexed = len(next.Filter.Key)+len(next.Filter.Headers) > 0
	req.Route = func(ctx context.Context, o *consume.TransferCandidate) (consume.Destination, error) {
		return j.route(ctx, &next, o)
	}
	if req.Limit = consume.MaxTransfer; j.single {
		req.Limit = 1
	} else if next.Rate > 0 {
		req.Limit = min(req.Limit, next.Rate)
	}
	t, err := j.Consume.PlanTransfer(ctx, req)
	if err != nil {
		return false, err
	}
	next.Moved += uint64(t.Moved)
	if next.Skipped += uint64(t.Busy); t.Busy > 0 {
		next.Reason = "a consumer had claimed the message, or released it with a delay"
	}
	if next.Segment, next.Offset, next.Modified = req.Segment.ID, t.Next, began; t.End {
		next.After, next.Ends = topics.SortKey(req.Segment), maps.Clone(next.Ends)
		delete(next.Ends, req.Segment.ID)
	}
	if next.Rate > 0 {
		next.Due = began + queue.Millis((t.Moved*1000+next.Rate-1)/next.Rate)
	}
	if err := t.Commit(ctx, meta.Put{Record: &next, If: meta.At(j.version), Version: j.following}); err != nil {
		return false, err
	}
	j.saw(&next, j.following)
	return true, nil
}

// position says where the redrive goes on; without a Segment it is through. The topic is read for each step, so that none
// begins after a purge.
func (j *job) position(ctx context.Context, r *record.Redrive) (req consume.TransferRequest, err error) {
	if req.Topic, err = j.Topics.OpenID(ctx, r.Name, r.Topic); queue.Is(err, queue.KindNotFound) {
		return req, deleted(r.Name)
	} else if err != nil {
		return req, err
	}
	if !r.Scope.Covers(req.Topic.Name) {
		return req, outOfScope("the topic's new name")
	}
	sub := req.Topic.Subscriptions[r.Subscription]
	if sub == nil || sub.ID != r.SubscriptionID {
		return req, &obstacle{queue.CodeConflict, fmt.Sprintf("the subscription %q was purged, moved or deleted", r.Subscription)}
	}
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
			case sub.StartsAfter(seg), bounded && end == 0:
				r.After = topics.SortKey(seg)
				continue
			case !bounded:
				end = queue.MaxOffset
			}
			if req.Subscription, req.Segment, req.Range.Hi = sub, seg, end; seg.ID == r.Segment {
				req.Range.Lo = r.Offset
			}
			return req, nil
		}
	}
}
