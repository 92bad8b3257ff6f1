package reconcile

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// jobQueue is a declared job queue. The server creates it in one request. Later its topic and its subscription are compared and
// changed like any others.
type jobQueue struct {
	resource
	jobs, workers *resource
}

// declaredJobQueue returns a job queue, and its trigger and schedules.
func declaredJobQueue(env resourceflag.Environment, e setting.Entry, earlier Settings) (_ *resource, parts []*resource, _ error) {
	d := declare(e)
	q := &jobQueue{
		resource: resource{declaration: d, kind: string(JobQueue), name: e.Key, topics: JobQueueTopics(e.Key), subscription: wire.JobQueueSubscription},
		jobs:     &resource{declaration: d, kind: string(Topic), name: e.Key},
		workers:  &resource{declaration: d, kind: string(Subscription), topics: []string{e.Key}, subscription: wire.JobQueueSubscription},
	}
	var f resourceflag.JobQueue
	f.Register(q.flags)
	q.flags.BoolVar(&q.existing, "existing", false, "")
	children, err := q.read(jobqueue.ValidateName, "trigger", "schedules")
	if err == nil {
		err = q.resetFlags(earlier)
	}
	if workers, _ := f.Workers.Config(env); err == nil && workers.MaxLatency != nil && *workers.MaxLatency == 0 {
		err = q.flags.Set("max-latency", resourceflag.JobQueueDefaults()["max-latency"]) // the queue stores that, and would always differ from 0
	}
	if err != nil {
		return nil, nil, err
	}
	q.jobs.deleted = q.deleted
	if err := cmp.Or(q.jobs.defineTopic(&f.Topic), q.workers.defineSubscription(env, &f.Workers)); err != nil {
		return nil, nil, q.locate(err)
	}
	q.define()
	if err := q.requireExisting(len(q.sources) > 1); err != nil {
		return nil, nil, err
	}
	if parts, err = declaredSchedules(e.Key, children["schedules"]); err != nil {
		return nil, nil, err
	}
	trigger, err := declaredTrigger(env, e.Key, wire.JobQueueSubscription, e)
	if trigger != nil {
		parts = append(parts, trigger)
	}
	return &q.resource, parts, err
}

// JobQueueTopics returns the name of a job queue's topic, followed by those of its results, dead letters and announcements.
func JobQueueTopics(name string) []string {
	return append([]string{name}, jobqueue.CompanionNames(name)...)
}

func (q *jobQueue) define() {
	q.topicConfig, q.namesLimit, q.cautions = q.jobs.topicConfig, q.jobs.namesLimit, q.jobs.cautions
	q.createConsequences = q.workers.createConsequences
	_, _, q.invalid = jobqueue.NewConfig(q.name, q.config())
	q.inspect, q.create, q.update = q.compare, q.createQueue, q.configure
	q.remove = func(ctx context.Context, c apiClient) error { return deleteJobQueue(ctx, c, q.name) }
	q.omitRetention = func() {
		q.jobs.omitRetention()
		q.workers.omitRetention()
	}
}

func (q *jobQueue) config() wire.JobQueueConfig {
	return wire.JobQueueConfig{Topic: q.jobs.topicConfig, Subscription: q.workers.subscriptionConfig}
}

func (q *jobQueue) compare(ctx context.Context, c apiClient) (resourceState, error) {
	if q.deleted {
		return q.jobs.inspect(ctx, c)
	}
	opened, err := c.OpenJobQueue(ctx, q.name, wire.JobQueueConfig{})
	if err != nil || q.existing {
		return resourceState{}, err
	}
	jobs, err := q.jobs.inspect(ctx, c)
	if err != nil {
		return resourceState{}, err
	}
	state, err := q.workers.inspect(ctx, c)
	if err != nil {
		return resourceState{}, err
	}
	state.changes = slices.Concat(jobs.changes, state.changes)
	for _, name := range []string{opened.ResultTopic, opened.DeadLetterTopic, opened.CompletionTopic} {
		if !slices.Contains(q.topics, name) { // the server would not create it
			continue
		}
		if _, err := c.GetTopic(ctx, name); queue.Is(err, queue.KindNotFound) {
			state.changes = append(state.changes, "topic "+name+": deleted -> created")
		} else if err != nil {
			return resourceState{}, err
		}
	}
	return state, nil
}

// createQueue also replaces a deleted subscription. The topic may then have other settings, which a creation would refuse.
func (q *jobQueue) createQueue(ctx context.Context, c apiClient) error {
	if _, err := c.GetTopic(ctx, q.name); queue.Is(err, queue.KindNotFound) {
		created, err := c.CreateJobQueue(ctx, q.name, q.config())
		if err != nil || created.Difference == "" {
			return err
		}
		return q.configure(ctx, c) // an application has created it meanwhile
	} else if err != nil {
		return err
	}
	if _, err := c.CreateJobQueue(ctx, q.name, wire.JobQueueConfig{Subscription: q.workers.subscriptionConfig}); err != nil {
		return err
	}
	return q.configure(ctx, c)
}

func (q *jobQueue) configure(ctx context.Context, c apiClient) error {
	if _, err := c.CreateJobQueue(ctx, q.name, wire.JobQueueConfig{}); err != nil { // for the topics that were deleted
		return err
	}
	for _, part := range []*resource{q.jobs, q.workers} {
		state, err := part.inspect(ctx, c)
		if err == nil && len(state.changes) > 0 {
			err = part.update(ctx, c)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// deleteJobQueue deletes a job queue with the topics that it has created, unless they were renamed. The jobs' topic goes last,
// so that an interrupted deletion is found and resumed.
func deleteJobQueue(ctx context.Context, c apiClient, name string) error {
	jobs, err := c.GetTopic(ctx, name)
	if err != nil {
		return err
	}
	mark := record.ParseJobQueueMark(jobs.ID, jobs.Config.Attributes)
	if mark.Part != record.PartJobs || !topics.MayDelete(ctx, topics.Instance{Topic: jobs.ID}) {
		return noJobQueue(name)
	}
	if jobs.Name != name {
		return c.DeleteTopic(ctx, name) // it explains that the name is a link
	}
	for _, companion := range jobqueue.CompanionNames(name) {
		t, err := c.GetTopic(ctx, companion)
		switch {
		case queue.Is(err, queue.KindNotFound): // which is also true of a topic that is being deleted
			err = c.DeleteTopicIfEmpty(topics.WithDeletionTarget(ctx, topics.Instance{}), companion)
		case err == nil && t.Name == companion && mark.Owns(record.ParseJobQueueMark(t.ID, t.Config.Attributes)):
			err = c.DeleteTopic(topics.WithDeletionTarget(ctx, topics.Instance{Topic: t.ID}), companion)
		}
		if err := ignoreNotFound(err); err != nil {
			return err
		}
	}
	return c.DeleteTopic(ctx, name)
}

func noJobQueue(name string) error {
	return &queue.Error{Op: "find job queue", Subject: name, Kind: queue.KindNotFound, Message: "the name belongs to another topic"}
}

// rejectSecondEntries returns an error for an entry under "topics" that would compete with a job queue's for its settings.
func rejectSecondEntries(q *resource, others []*resource) error {
	jobs, workers := Item{Kind: Topic, Name: q.name}, Item{Subscription, q.name, wire.JobQueueSubscription}
	for _, r := range others {
		competes := r.item() == workers || r.item() == jobs && len(r.declaredSettings()) > 0
		if competes && !q.deleted && !q.existing {
			return r.Errorf("belongs to the job queue %s, so give its settings and its trigger under job-queues", q.name)
		}
	}
	return nil
}
