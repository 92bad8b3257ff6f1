package topics

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// JobQueueRequest is a request to create a job queue.
type JobQueueRequest struct {
	wire.JobQueueConfig
	// Start is the parsed Subscription.Start. It matters only for a subscription that is created again.
	Start Start
	// Authorize, unless nil, is called before the subscription is created, with the settings that name existing topics, and with those
	// that name the queue's own. It returns NewSubscription.ResultDestinations.
	Authorize func(given, own *wire.SubscriptionConfig) (record.Scope, error)
}

// CreateJobQueue creates the topics and the subscription of a job queue in one transaction. If the queue exists, it is
// OpenJobQueue, except that it creates the parts that have been deleted, and applies the settings that have changed in the caller's code.
// created reports whether it has created anything.
//
// Errors are as for OpenJobQueue and Create, and: Exists with CodeTopicExists if a companion's name is taken; Denied if the caller's
// scope lacks such a name. After OutcomeUnknown, the call can be repeated.
func (s *Service) CreateJobQueue(ctx context.Context, name string, r JobQueueRequest) (_ JobQueue, created bool, _ error) {
	if err := queue.ValidateTopicName("topic", name); err != nil {
		return JobQueue{}, false, err
	}
	unlock, err := s.lockCreation(ctx)
	if err != nil {
		return JobQueue{}, false, err
	}
	defer unlock()
	var p *jobQueuePlan
	err = s.commit(ctx, name, func() (ops []meta.Op, err error) {
		p = &jobQueuePlan{Service: s, name: name, request: r}
		ops, err = p.plan(ctx)
		created = len(ops) > 0
		return ops, err
	})
	companions := CompanionNames(name)
	for _, companion := range companions {
		s.catalog.Invalidate(companion)
	}
	if err != nil {
		return JobQueue{}, false, err
	}
	for _, name := range append([]string{name}, companions...) { // even if nothing was created: the request that did so may have stopped
		if _, err := s.bindDanglingLinks(ctx, name); err != nil {
			return JobQueue{}, false, queue.Unsure(err, created)
		}
	}
	q := p.queue
	if created {
		if q, err = s.ReadJobQueue(ctx, name); err != nil {
			return JobQueue{}, true, queue.Unsure(err, true)
		}
		q.named = p.queue.named
	}
	q, err = s.applyNamed(ctx, name, q, r.JobQueueConfig)
	return q, created, queue.Unsure(err, created)
}

// jobQueuePlan is one attempt to create what a job queue lacks.
type jobQueuePlan struct {
	*Service
	name    string
	request JobQueueRequest
	queue   JobQueue
	// topics counts the new topics. ops has all writes but those of the segments of a new jobs' topic.
	topics        int
	ops, segments []meta.Op
	// inherited has the companions that a retry shares with its source.
	inherited []queue.TopicID
}

func (p *jobQueuePlan) plan(ctx context.Context) ([]meta.Op, error) {
	e, err := p.lookupName(ctx, p.name)
	switch {
	case err != nil:
		return nil, staleIfNotFound(err)
	case e == nil:
		err = p.planQueue(ctx)
	default:
		err = p.planRepair(ctx, e)
	}
	if err != nil || p.topics == 0 {
		return p.ops, err
	}
	reservation, err := p.reserveTopics(ctx, p.topics)
	if err != nil {
		return nil, err
	}
	return p.stageSegments(ctx, p.queue.ID(), p.segments, append(p.ops, reservation...))
}

// staleIfNotFound repeats a plan whose reads have seen only a part of another transaction.
func staleIfNotFound(err error) error {
	if queue.Is(err, queue.KindNotFound) {
		return errTornRead
	}
	return err
}

// planQueue plans a new queue.
func (p *jobQueuePlan) planQueue(ctx context.Context) error {
	id, backfill := p.ids.Topic(), p.request.Backfill
	mark := record.JobQueueMark{ID: id, Part: record.PartJobs}
	if backfill != nil {
		mark.Backfill, mark.Jobs, mark.Checksum = true, backfill.Jobs, backfill.Checksum
		if err := p.inherit(ctx, &mark); err != nil {
			return err
		}
	}
	config, workers, err := NewJobQueueConfig(p.name, p.request.JobQueueConfig)
	if err != nil {
		return err
	}
	if kind := p.request.Start.Kind; kind != StartEarliest && kind != StartLatest {
		return queue.Invalid("start", nil, "a new job queue runs all its jobs")
	}
	if p.request.Topic.MaxBacklogBytes == nil && backfill == nil { // a backfill is sent before its workers begin
		config.MaxBacklogBytes = p.maxBacklog
	}
	config.Attributes = mark.AddTo(config.Attributes)
	for _, c := range Companions() {
		if given := *c.Setting(&p.request.Subscription); given != nil && backfill != nil {
			config.Attributes[c.GivenAttribute()] = *given
		}
	}
	if config, err = normalizeConfig(config); err != nil {
		return err
	}
	p.queue.Mark = mark
	if p.queue.Map, p.segments, err = p.addTopic(ctx, p.name, id, config); err != nil {
		return err
	}
	p.queue.Topic.NoteQueueWideDedupEnd(record.NoQueueWideDedup)
	sub, err := p.planWorkers(ctx, workers)
	if err != nil {
		return err
	}
	sub.Start, sub.Round = Start{}.text(), record.Round{ID: sub.ID, Number: 1}
	return p.checkCompanionsAreNotShared(ctx, sub)
}

// checkCompanionsAreNotShared refuses another queue's own companion if either queue is a backfill, whose commands list and delete
// those topics. A retry adds to those of its source, and a queue may continue those that an earlier one of its name has left.
func (p *jobQueuePlan) checkCompanionsAreNotShared(ctx context.Context, sub *record.Subscription) error {
	for _, c := range Companions() {
		if *c.Setting(&p.request.Subscription) == nil {
			continue
		}
		topic, err := p.resolveReference(ctx, sub, c.Role)
		if err != nil {
			return err
		}
		owner := topic.Topic.JobQueueMark()
		isShared := owner.Part != "" && owner.Part != record.PartJobs && !slices.Contains(p.inherited, topic.ID()) && topic.Name != p.name+c.Suffix
		if isShared && (owner.Backfill || p.queue.Mark.Backfill) {
			return queue.Invalid(c.Role.Setting(), nil,
				"topic %s belongs to another job queue or backfill, and is deleted with it; to share a topic, create one for that", topic.Name)
		}
	}
	return nil
}

// inherit completes the request of a retry with the settings, the result topic and the completion topic of its source.
func (p *jobQueuePlan) inherit(ctx context.Context, mark *record.JobQueueMark) error {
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
	source, err := p.ReadJobQueue(ctx, name)
	switch {
	case err != nil && !queue.Is(err, queue.KindNotFound) && queue.CodeOf(err) != queue.CodeNotJobQueue:
		return err
	case err != nil || !source.Mark.Backfill || source.Via != "" || source.Workers == nil:
		return queue.Invalid(field, nil, "there is no backfill %q", name)
	}
	mark.RetryOf, mark.RetryOfID = name, source.Mark.ID
	inherited := ExportSubscriptionConfig(&source.Workers.SubscriptionConfig)
	for _, c := range Companions() {
		topic, err := p.catalog.ReloadReference(ctx, source.Workers, c.Role)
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

// addTopic plans a topic. The caller must write its segments.
func (p *jobQueuePlan) addTopic(ctx context.Context, name string, id queue.TopicID, config Config) (_ *catalog.Map, segments []meta.Op, _ error) {
	m, segments, ops := p.planTopic(name, id, config)
	p.topics, p.ops = p.topics+1, append(p.ops, ops...)
	return m, segments, p.authorizeMaxBacklog(ctx, p.maxBacklog, config.MaxBacklogBytes)
}

// planWorkers plans the subscription, and those of its companions that are missing. The caller must set its position and round.
func (p *jobQueuePlan) planWorkers(ctx context.Context, config SubscriptionConfig) (*record.Subscription, error) {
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
			return nil, err
		}
	}
	p.trackKeys(&config, nil)
	now := p.clock.Millis()
	sub := &record.Subscription{
		Topic: p.queue.ID(), Name: wire.JobQueueSubscription, ID: p.ids.Subscription(), SubscriptionConfig: config,
		JobQueue: true, Created: now, Modified: now,
	}
	for _, c := range Companions() {
		ctx := withResultDestinations(ctx, c.Role, destinations)
		if *c.Setting(&given) != nil {
			err = p.setReference(ctx, p.queue.Map, sub, c.Role)
		} else {
			ref := record.TopicReference{Role: c.Role, Name: p.name + c.Suffix, Scope: SendingScopeOf(ctx)}
			ref.ID, err = p.planCompanion(ctx, c, &config)
			sub.SetReference(ref)
		}
		if err != nil {
			return nil, err
		}
	}
	p.ops = append(p.ops, p.putNew(sub))
	return sub, nil
}

// planCompanion returns the ID of a companion of the queue's own, which it plans if the name is free.
func (p *jobQueuePlan) planCompanion(ctx context.Context, c Companion, workers *SubscriptionConfig) (queue.TopicID, error) {
	name := p.name + c.Suffix
	if err := checkManaged(ctx, name); err != nil {
		return "", err
	}
	e, err := p.lookupName(ctx, name)
	switch {
	case err != nil:
		return "", staleIfNotFound(err)
	case e == nil:
		m, segments, err := p.addTopic(ctx, name, p.ids.Topic(), p.companionConfig(ctx, p.queue.Mark, c, workers.ResultLookup))
		p.ops = append(p.ops, segments...)
		return m.ID(), err
	case !e.IsLink() && p.queue.Mark.Owns(e.topic.JobQueueMark()):
		return e.topic.ID, nil
	}
	if p.segments != nil { // another process may be creating the queue, and only a transaction cannot see a part of that
		if _, err := p.meta.Transact(ctx, []meta.Op{meta.Check{Key: record.NameKey(p.name), If: meta.Absent(), Kind: meta.KindName}}); err != nil {
			return "", err
		}
	}
	remedy := "delete or rename that topic"
	switch {
	case p.queue.Mark.Backfill:
		remedy = "use it with --" + c.Flag() + " " + name
	case !e.IsLink() && e.topic.JobQueueMark().Part == c.Part: // the other companions are probably in the way too
		remedy = "delete or rename the topics that an earlier queue of this name has left: " + strings.Join(CompanionNames(p.name), ", ")
	}
	return "", jobQueueConflict(p.name, "topic %s exists, but does not belong to this job queue; choose another name, or %s", name, remedy)
}

// planRepair compares the request with the queue that has its name, and plans the parts that have been deleted.
func (p *jobQueuePlan) planRepair(ctx context.Context, e *nameEntry) (err error) {
	p.queue, err = p.ReadJobQueue(ctx, p.name)
	if e.IsLink() && queue.Is(err, queue.KindNotFound) {
		return nameTaken(ctx, "create job queue", e.Name)
	}
	if err != nil {
		return staleIfNotFound(err)
	}
	q := p.queue
	p.queue.named, err = p.compareJobQueue(ctx, p.name, q, p.request.JobQueueConfig)
	switch {
	case err != nil:
		return err
	case q.hasAttribute(record.BackfillRemoving):
		return jobQueueConflict(p.name, "backfill %s was partly removed; to finish that: spillway backfill remove %[1]s", p.name)
	case q.Via != "" && q.Workers == nil:
		return linkError(ctx, "create job queue", p.name, q.Name)
	case q.Workers == nil:
		return p.planMissingWorkers(ctx)
	case q.Via != "", q.Workers.Round.Announced != 0:
		return nil
	}
	for _, c := range Companions() {
		// The subscription follows the name of a deleted topic, so it needs no change.
		if name := p.name + c.Suffix; q.CompanionName(c) == name && !q.hasAttribute(c.GivenAttribute()) {
			e, err := p.lookupName(ctx, name)
			if err == nil && e == nil {
				_, err = p.planCompanion(ctx, c, &q.Workers.SubscriptionConfig)
			}
			if err != nil {
				return staleIfNotFound(err)
			}
		}
	}
	if p.topics > 0 { // a removal may have begun
		p.ops = append(p.ops, meta.Check{Key: q.Topic.Key(), If: meta.At(q.Version), Kind: meta.KindTopic})
	}
	return nil
}

// planMissingWorkers plans the subscription of an existing queue.
func (p *jobQueuePlan) planMissingWorkers(ctx context.Context) error {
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
	usage, err := p.usageAfter(ctx, q.Map, catalog.Usage{Subscriptions: 1})
	if err != nil {
		return err
	}
	sub, err := p.planWorkers(ctx, config)
	if err != nil {
		return err
	}
	p.ops = slices.Insert(p.ops, 0, meta.Op(p.putUsage(q.Map, usage)))
	sub.Start = p.request.Start.text()
	if sub.Cut, sub.Behind, err = p.resolveStart(ctx, q.Map, p.request.Start); err != nil {
		return err
	}
	return p.beginRound(ctx, q.Map, sub)
}

// checkNoJobRunsAgain refuses to replace a deleted subscription unasked, because every application does that at its start.
func (p *jobQueuePlan) checkNoJobRunsAgain(ctx context.Context) error {
	q := p.queue
	if p.request.Subscription.Start != nil || q.isUnstartedBackfill() {
		return nil
	}
	if !q.Mark.Backfill {
		if content, err := p.describeContent(ctx, p.name, q.Topic); err != nil || content == "" {
			return err
		}
	}
	key := record.SubscriptionKey(q.ID(), wire.JobQueueSubscription) // the read may have seen only a part of the queue's creation
	if _, err := p.meta.Transact(ctx, []meta.Op{meta.Check{Key: key, If: meta.Absent(), Kind: meta.KindSubscription}}); err != nil {
		return err
	}
	return jobQueueConflict(p.name, "subscription %s of job queue %s was deleted, so it is unknown which jobs have finished; create the queue "+
		"with --start earliest to run all stored jobs again, or with --start latest to skip them", wire.JobQueueSubscription, p.name)
}
