package jobqueue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Request is a request to create a job queue.
type Request struct {
	wire.JobQueueConfig
	// Start is the parsed Subscription.Start. It matters only for a subscription that is created again.
	Start topics.Start
	// Authorize, unless nil, is called before the subscription is created, with the settings that name existing topics, and with those
	// that name the queue's own. It returns NewSubscription.ResultDestinations.
	Authorize func(given, own *wire.SubscriptionConfig) (record.Scope, error)
}

// Create creates the topics and the subscription of a job queue in one transaction. If the queue exists, it is
// Open, except that it creates the parts that have been deleted, and applies the settings that have changed in the caller's code.
// created reports whether it has created anything.
//
// Errors are as for Open and Create, and: Exists with CodeTopicExists if a companion's name is taken; Denied if the caller's
// scope lacks such a name. After OutcomeUnknown, the call can be repeated.
func (s *Service) Create(ctx context.Context, name string, r Request) (_ Queue, created bool, _ error) {
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return Queue{}, false, err
	}
	var p *plan
	created, err := s.Topics.CreateTogether(ctx, append([]string{name}, CompanionNames(name)...), func(c *topics.Creation) error {
		p = &plan{Service: s, Creation: c, name: name, request: r}
		taken, _, err := c.Find(ctx, name)
		switch {
		case err != nil:
			return err
		case taken == nil:
			return p.planQueue(ctx)
		}
		return p.planRepair(ctx, taken)
	})
	if err != nil {
		return Queue{}, false, err
	}
	q := p.queue
	if created {
		if q, err = s.Read(ctx, name); err != nil {
			return Queue{}, true, queue.Unsure(err, true)
		}
		q.named = p.queue.named
	}
	q, err = s.applyNamed(ctx, name, q, r.JobQueueConfig)
	return q, created, queue.Unsure(err, created)
}

// plan is one attempt to create what a job queue lacks.
type plan struct {
	*Service
	*topics.Creation
	name    string
	request Request
	queue   Queue
	isNew   bool
	// inherited has the companions that a retry shares with its source.
	inherited []queue.TopicID
}

// planQueue plans a new queue.
func (p *plan) planQueue(ctx context.Context) error {
	id, backfill := p.IDs.Topic(), p.request.Backfill
	mark := record.JobQueueMark{ID: id, Part: record.PartJobs}
	if backfill != nil {
		mark.Backfill, mark.Jobs, mark.Checksum = true, backfill.Jobs, backfill.Checksum
		if err := p.inherit(ctx, &mark); err != nil {
			return err
		}
	}
	config, workers, err := NewConfig(p.name, p.request.JobQueueConfig)
	if err != nil {
		return err
	}
	if kind := p.request.Start.Kind; kind != topics.StartEarliest && kind != topics.StartLatest {
		return queue.Invalid("start", nil, "a new job queue runs all its jobs")
	}
	if p.request.Topic.MaxBacklogBytes == nil && backfill == nil { // a backfill is sent before its workers begin
		config.MaxBacklogBytes, _ = p.DefaultBacklogLimit(ctx)
	}
	config.Attributes = mark.AddTo(config.Attributes)
	for _, c := range Companions() {
		if given := *c.Setting(&p.request.Subscription); given != nil && backfill != nil {
			config.Attributes[c.GivenAttribute()] = *given
		}
	}
	p.queue.Mark, p.isNew = mark, true
	if p.queue.Map, err = p.AddTopic(ctx, p.name, id, config); err != nil {
		return err
	}
	p.queue.Topic.NoteQueueWideDedupEnd(record.NoQueueWideDedup)
	return p.planWorkers(ctx, workers)
}

// checkNotShared refuses another queue's own companion for a new queue if either is a backfill, whose commands list and delete
// those topics. A retry adds to those of its source, and a queue may continue those that an earlier one of its name has left.
func (p *plan) checkNotShared(ctx context.Context, sub *record.Subscription, c Companion) error {
	topic, err := p.Catalog.ReloadReference(ctx, sub, c.Role)
	if err != nil || slices.Contains(p.inherited, topic.ID()) || topic.Name == p.name+c.Suffix {
		return err
	}
	if owner := topic.Topic.JobQueueMark(); owner.Part != "" && owner.Part != record.PartJobs && (owner.Backfill || p.queue.Mark.Backfill) {
		return queue.Invalid(c.Role.Setting(), nil,
			"topic %s belongs to another job queue or backfill, and is deleted with it; to share a topic, create one for that", topic.Name)
	}
	return nil
}

// inherit completes the request of a retry with the settings, the result topic and the completion topic of its source.
func (p *plan) inherit(ctx context.Context, mark *record.JobQueueMark) error {
	const field = "backfill.retry_of"
	name := p.request.Backfill.RetryOf
	if name == "" {
		return nil
	}
	if err := queue.ValidateTopicName(field, name); err != nil {
		return err
	}
	if err := checkManaged(ctx, name); err != nil {
		return err
	}
	source, err := p.Read(ctx, name)
	switch {
	case err != nil && !queue.Is(err, queue.KindNotFound) && queue.CodeOf(err) != queue.CodeNotJobQueue:
		return err
	case err != nil || !source.Mark.Backfill || source.Via != "" || source.Workers == nil:
		return queue.Invalid(field, nil, "there is no backfill %q", name)
	}
	mark.RetryOf, mark.RetryOfID = name, source.Mark.ID
	inherited := topics.ExportSubscriptionConfig(&source.Workers.SubscriptionConfig)
	for _, c := range Companions() {
		topic, err := p.Catalog.ReloadReference(ctx, source.Workers, c.Role)
		switch {
		case err != nil && !queue.Is(err, queue.KindNotFound):
			return err
		case err != nil, c.Part == record.PartDeadLetters && source.Mark.Owns(topic.Topic.JobQueueMark()):
			*c.Setting(&inherited) = nil
		default:
			p.inherited = append(p.inherited, topic.ID())
		}
	}
	p.request.Subscription = OverlaySettings(inherited, p.request.Subscription)
	return nil
}

// checkManaged returns a Denied error unless the caller has the request's right for a name that the transport has not seen.
func checkManaged(ctx context.Context, name string) error {
	if catalog.ScopeOf(ctx).Covers(name) {
		return nil
	}
	return &queue.Error{
		Op: "create job queue", Subject: name, Kind: queue.KindDenied, Code: queue.CodeForbidden,
		Message: fmt.Sprintf("the token lacks the right admin for %q, which the job queue needs too", name),
	}
}

// planWorkers plans the subscription, and those of its companions that are missing.
func (p *plan) planWorkers(ctx context.Context, config topics.SubscriptionConfig) error {
	var given, own wire.SubscriptionConfig
	for _, c := range Companions() {
		*c.Setting(&given) = *c.Setting(&p.request.Subscription)
		if *c.Setting(&given) == nil {
			*c.Setting(&own) = new(p.name + c.Suffix)
		}
	}
	var destinations record.Scope
	var err error
	if p.request.Authorize != nil {
		if destinations, err = p.request.Authorize(&given, &own); err != nil {
			return err
		}
	}
	now := p.Clock.Millis()
	sub := &record.Subscription{
		Topic: p.queue.ID(), Name: wire.JobQueueSubscription, ID: p.IDs.Subscription(), SubscriptionConfig: config,
		JobQueue: true, Created: now, Modified: now,
	}
	if !p.isNew {
		sub.SetOutcomesSince(now)
	}
	for _, c := range Companions() {
		if *c.Setting(&given) == nil {
			ref := record.TopicReference{Role: c.Role, Name: p.name + c.Suffix, Scope: topics.SendingScopeOf(topics.WithResultDestinations(ctx, c.Role, destinations))}
			ref.ID, err = p.planCompanion(ctx, c, &config)
			sub.SetReference(ref)
		} else if err = p.Bind(ctx, p.queue.Map, sub, c.Role, destinations); err == nil && p.isNew {
			err = p.checkNotShared(ctx, sub, c)
		}
		if err != nil {
			return err
		}
	}
	return p.AddSubscription(ctx, p.queue.Map, sub, p.request.Start)
}

// planCompanion returns the ID of a companion of the queue's own, which it plans if the name is free.
func (p *plan) planCompanion(ctx context.Context, c Companion, workers *topics.SubscriptionConfig) (queue.TopicID, error) {
	name := p.name + c.Suffix
	if err := checkManaged(ctx, name); err != nil {
		return "", err
	}
	taken, topic, err := p.Find(ctx, name)
	switch {
	case err != nil:
		return "", err
	case taken == nil:
		id := p.IDs.Topic()
		_, err := p.AddTopic(ctx, name, id, p.companionConfig(ctx, c, workers.ResultLookup))
		return id, err
	case topic != nil && p.queue.Mark.Owns(topic.JobQueueMark()):
		return topic.ID, nil
	}
	if p.isNew { // another process may be creating the queue, and only a transaction cannot see a part of that
		if _, err := p.Meta.Transact(ctx, []meta.Op{meta.Check{Key: record.NameKey(p.name), If: meta.Absent(), Kind: meta.KindName}}); err != nil {
			return "", err
		}
	}
	remedy := "delete or rename that topic"
	switch {
	case p.queue.Mark.Backfill:
		remedy = "use it with --" + c.Flag() + " " + name
	case topic != nil && topic.JobQueueMark().Part == c.Part: // the other companions are probably in the way too
		remedy = "delete or rename the topics that an earlier queue of this name has left: " + strings.Join(CompanionNames(p.name), ", ")
	}
	return "", conflict(p.name, "topic %s exists, but does not belong to this job queue; choose another name, or %s", name, remedy)
}

// planRepair compares the request with the queue that has its name, and plans the parts that have been deleted.
func (p *plan) planRepair(ctx context.Context, taken *record.Name) (err error) {
	p.queue, err = p.Read(ctx, p.name)
	switch gone := queue.Is(err, queue.KindNotFound); {
	case gone && taken.IsLink():
		return topics.NameTakenError(ctx, "create job queue", taken)
	case gone: // the reads have seen only a part of another transaction
		return meta.ErrStale
	case err != nil:
		return err
	}
	q := p.queue
	p.queue.named, err = p.compare(ctx, p.name, q, p.request.JobQueueConfig)
	switch {
	case err != nil:
		return err
	case q.hasAttribute(record.BackfillRemoving):
		return conflict(p.name, "backfill %s was partly removed; to finish that: spillway backfill remove %[1]s", p.name)
	case q.Via != "" && q.Workers == nil:
		return topics.LinkError(ctx, "create job queue", p.name, q.Name)
	case q.Workers == nil:
		return p.planMissingWorkers(ctx)
	case q.Via != "", q.Workers.Round.Announced != 0:
		return nil
	}
	for _, c := range Companions() {
		// The subscription follows the name of a deleted topic, so it needs no change.
		if name := p.name + c.Suffix; q.CompanionName(c) == name && !q.hasAttribute(c.GivenAttribute()) {
			taken, _, err := p.Find(ctx, name)
			if err == nil && taken == nil {
				_, err = p.planCompanion(ctx, c, &q.Workers.SubscriptionConfig)
			}
			if err != nil {
				return err
			}
		}
	}
	p.Require(meta.Check{Key: q.Topic.Key(), If: meta.At(q.Version), Kind: meta.KindTopic}) // a removal may have begun
	return nil
}

// planMissingWorkers plans the subscription of an existing queue.
func (p *plan) planMissingWorkers(ctx context.Context) error {
	q := p.queue
	if err := p.checkNoJobRunsAgain(ctx); err != nil {
		return err
	}
	for _, c := range Companions() {
		if setting := c.Setting(&p.request.Subscription); *setting == nil && q.hasAttribute(c.GivenAttribute()) {
			*setting = new(q.CompanionName(c))
		}
	}
	config, err := workersConfig(p.name, p.request.Subscription, q.Mark.Backfill)
	if err != nil {
		return err
	}
	return p.planWorkers(ctx, config)
}

// checkNoJobRunsAgain refuses to replace a deleted subscription unasked, because every application does that at its start.
func (p *plan) checkNoJobRunsAgain(ctx context.Context) error {
	q := p.queue
	if p.request.Subscription.Start != nil || q.isUnstartedBackfill() {
		return nil
	}
	if !q.Mark.Backfill {
		if content, err := p.Topics.DescribeContent(ctx, p.name, q.Topic); err != nil || content == "" {
			return err
		}
	}
	key := record.SubscriptionKey(q.ID(), wire.JobQueueSubscription) // the read may have seen only a part of the queue's creation
	if _, err := p.Meta.Transact(ctx, []meta.Op{meta.Check{Key: key, If: meta.Absent(), Kind: meta.KindSubscription}}); err != nil {
		return err
	}
	return conflict(p.name, "subscription %s of job queue %s was deleted, so it is unknown which jobs have finished; create the queue "+
		"with --start earliest to run all stored jobs again, or with --start latest to skip them", wire.JobQueueSubscription, p.name)
}
