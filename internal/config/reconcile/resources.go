package reconcile

import (
	"cmp"
	"context"
	"reflect"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func declaredTopic(e setting.Entry, earlier Settings) (*resource, map[string][]setting.Entry, error) {
	r := &resource{declaration: declare(e), kind: "topic", name: e.Key, topics: []string{e.Key}}
	var f resourceflag.Topic
	f.Register(r.flags, true)
	r.flags.BoolVar(&r.existing, "existing", false, "")
	children, err := r.read(queue.ValidateTopicName, "subscriptions", "schedules")
	if err == nil {
		err = r.resetFlags(earlier)
	}
	if err != nil {
		return nil, nil, err
	}
	return r, children, cmp.Or(r.locate(r.defineTopic(&f)), r.requireExisting(len(r.sources) > 1))
}

// defineTopic gives r the operations of a topic with the settings of f.
func (r *resource) defineTopic(f *resourceflag.Topic) error {
	config, _ := f.Config(r.flags) // patch returns the same error
	patch, err := f.Patch(r.flags)
	_, r.invalid = topics.PatchConfig(topics.Defaults(), patch)
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		t, err := c.GetTopic(ctx, r.name)
		if err != nil {
			return resourceState{}, err
		}
		state := resourceState{changes: r.configDifferences(t.Config, config), counts: []any{"messages", t.Messages.Stored, "delayed", t.Messages.Delayed}}
		if r.deleted {
			state.affects = func() []string {
				lines := dependents.Find(ctx, c.Client, r.name, dependentsTimeout).AfterDelete()
				if n := t.Messages.Stored + t.Messages.Delayed; n > 0 {
					lines = append(lines, "its messages are deleted, read or not: "+units.Group(n))
				}
				return lines
			}
		}
		return state, nil
	}
	r.cautions = func(ctx context.Context, c apiClient, creates bool) ([]string, error) {
		if creates {
			return nil, nil
		}
		t, err := c.GetTopic(ctx, r.name)
		if err != nil {
			return nil, err
		}
		return r.topicLosses(t.Config, config), nil
	}
	r.topicConfig = config
	r.namesLimit = func(key string) bool {
		limits := cmp.Or(patch.Retention, &client.Retention{})
		return key == "retention-age" && limits.Age != nil || key == "retention-bytes" && limits.Bytes != nil
	}
	r.omitRetention = func() {
		config.Retention, config.Compaction, config.TombstoneGrace, config.CompactUnread = nil, nil, nil, nil
		patch.Retention, patch.Compaction, patch.TombstoneGrace, patch.CompactUnread = nil, nil, nil, nil
	}
	r.create = func(ctx context.Context, c apiClient) error {
		return errorOf(c.CreateTopic(ctx, r.name, r.topicConfig))
	}
	r.update = func(ctx context.Context, c apiClient) error { return errorOf(c.UpdateTopic(ctx, r.name, patch)) }
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteTopic(ctx, r.name) }
	return err
}

func declaredSubscription(env resourceflag.Environment, topic string, e setting.Entry, earlier Settings) (*resource, error) {
	r := &resource{declaration: declare(e), kind: "subscription", name: topic + "/" + e.Key, topics: []string{topic}, subscription: e.Key}
	var f resourceflag.Subscription
	f.Register(r.flags)
	f.RegisterFixed(r.flags)
	if _, err := r.read(queue.ValidateSubscriptionName, "trigger"); err != nil {
		return nil, err
	}
	if err := r.resetFlags(earlier); err != nil {
		return nil, err
	}
	return r, r.locate(r.defineSubscription(env, &f))
}

// defineSubscription gives r the operations of a subscription with the settings of f.
func (r *resource) defineSubscription(env resourceflag.Environment, f *resourceflag.Subscription) error {
	topic := r.topics[0]
	config, err := f.Config(env)
	_, r.invalid = topics.NewSubscriptionConfig(config)
	for _, name := range namedTopics(&config) {
		r.topics = append(r.topics, orEmpty(*name))
	}
	// patchFor omits start, which does not move an existing subscription. It keeps a changed ordering or completion topic, so
	// that the server rejects it.
	patchFor := func(sub *client.Subscription) client.SubscriptionConfig {
		patch := config
		patch.Start = nil
		patch.RateLimit = changedRateLimit(sub.Config.RateLimit, config.RateLimit)
		patch.RateLimitPerKey = changedRateLimit(sub.Config.RateLimitPerKey, config.RateLimitPerKey)
		if orEmpty(sub.Config.Ordering) == orEmpty(config.Ordering) {
			patch.Ordering = nil
		}
		if orEmpty(sub.Config.CompletionTopic) == orEmpty(config.CompletionTopic) {
			patch.CompletionTopic = nil
		}
		return patch
	}
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		sub, err := c.GetSubscription(ctx, topic, r.subscription)
		if err != nil {
			return resourceState{}, err
		}
		patch := patchFor(sub)
		declared := namedTopics(&patch)
		for i, stored := range namedTopics(&sub.Config) {
			if resolvesTo(ctx, c, orEmpty(*declared[i]), orEmpty(*stored)) {
				*stored = *declared[i]
			}
		}
		state := resourceState{changes: r.subscriptionDifferences(sub.Config, patch)}
		state.affects = func() []string {
			lines := resourceflag.RateLimitConsequences(sub.Config, patch)
			if resourceflag.ReplacesFilter(sub.Config, patch) {
				lines = append(lines, resourceflag.FilterConsequence)
			}
			return lines
		}
		if st := sub.Status; st != nil {
			state.counts = []any{"messages", st.Ready + st.InFlight + st.Delayed}
		}
		return state, nil
	}
	initial := config
	if t, ok := r.Child("trigger"); ok && config.Ordering == nil {
		if _, forwards := t.Child("forward"); forwards {
			initial.Ordering = new(client.OrderingKey)
		}
	}
	r.subscriptionConfig = initial
	r.omitRetention = func() { config.ResultLookup = nil } // a job queue keeps its results for that long
	r.createConsequences = resourceflag.RateLimitConsequences(client.SubscriptionConfig{}, initial)
	r.create = func(ctx context.Context, c apiClient) error {
		return errorOf(c.CreateSubscription(ctx, topic, r.subscription, initial))
	}
	r.update = func(ctx context.Context, c apiClient) error {
		sub, err := c.GetSubscription(ctx, topic, r.subscription)
		if err != nil {
			return err
		}
		return errorOf(c.UpdateSubscription(ctx, topic, r.subscription, patchFor(sub)))
	}
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteSubscription(ctx, topic, r.subscription) }
	return err
}

// namedTopics returns the fields of a subscription's config that name other topics.
func namedTopics(c *client.SubscriptionConfig) []**string {
	return []**string{&c.DeadLetterTopic, &c.ResultTopic, &c.CompletionTopic}
}

// declaredTrigger reads the trigger in the entry of a subscription or job queue. It returns nil if there is none.
func declaredTrigger(env resourceflag.Environment, topic, subscription string, parent setting.Entry) (*resource, error) {
	e, ok := parent.Child("trigger")
	if !ok {
		return nil, nil
	}
	r := triggerResource(declare(e), topic, subscription)
	var f resourceflag.Trigger
	f.Register(r.flags)
	if _, err := r.read(queue.ValidateSubscriptionName); err != nil || r.deleted {
		return r, err
	}
	if e.Inline() && r.flags.Changed("command") {
		return nil, r.locate(exit.Usagef("--command: names a command, which only a server can run"))
	}
	config, err := f.Config(env)
	if err != nil {
		return nil, r.locate(err)
	}
	if config.Forward != nil {
		r.topics = append(r.topics, config.Forward.Topic)
	}
	if f.SecretFile() != "" {
		r.webhookSecret = newWebhookSecret(r, &f, config.Webhook)
	}
	r.replace = func(ctx context.Context, c apiClient) (bool, error) {
		previous, err := c.GetTrigger(ctx, topic, subscription)
		if err != nil {
			return false, err
		}
		next, err := r.withStoredMode(previous, config)
		if err != nil {
			return false, err
		}
		updated, err := f.Set(ctx, c.Client, topic, subscription, r.webhookSecret.applyTo(next))
		return err == nil && updated.ModifiedAt != previous.ModifiedAt, f.FlagError(err)
	}
	r.cautions = func(ctx context.Context, c apiClient, creates bool) ([]string, error) {
		if creates {
			return nil, nil
		}
		return r.keptModeWarning(ctx, c, config)
	}
	r.create = func(ctx context.Context, c apiClient) error {
		return f.FlagError(errorOf(f.Set(ctx, c.Client, topic, subscription, r.webhookSecret.applyTo(config))))
	}
	r.allowed = func(o target.Options) error {
		normal, err := trigger.Normalize(rest.TriggerConfig(&config))
		if err == nil && config.Forward == nil {
			_, err = target.New(o).Target(normal)
		}
		return f.FlagError(err)
	}
	return r, nil
}

// triggerResource returns a trigger without settings, which can only be inspected and deleted.
func triggerResource(d declaration, topic, subscription string) *resource {
	r := &resource{declaration: d, kind: "trigger", name: topic + "/" + subscription, topics: []string{topic}, subscription: subscription}
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		return resourceState{}, errorOf(c.GetTrigger(ctx, topic, subscription))
	}
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteTrigger(ctx, topic, subscription) }
	return r
}

func declaredSchedules(topic string, entries []setting.Entry) (schedules []*resource, _ error) {
	for _, e := range entries {
		schedule, err := declaredSchedule(topic, e)
		if err != nil {
			return nil, err
		}
		schedules = append(schedules, schedule)
	}
	return schedules, nil
}

// declaredSchedule reads a schedule of a topic. Setting a schedule keeps its next occurrence unless the timing changes,
// so a start or reload neither repeats nor skips an occurrence.
func declaredSchedule(topic string, e setting.Entry) (*resource, error) {
	r := &resource{declaration: declare(e), kind: "schedule", name: topic + "/" + e.Key, topics: []string{topic}, schedule: e.Key}
	var f resourceflag.Schedule
	f.Register(r.flags)
	cron := r.flags.String("cron", "", "")
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		return resourceState{}, errorOf(c.GetSchedule(ctx, topic, e.Key))
	}
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteSchedule(ctx, topic, e.Key) }
	if _, err := r.read(queue.ValidateSubscriptionName); err != nil || r.deleted {
		return r, err
	}
	if r.flags.Changed("cron") == r.flags.Changed("interval") {
		return nil, r.locate(exit.Usagef("needs either cron or interval"))
	}
	config, err := f.Config(setting.IfSet(r.flags, "cron", cron))
	r.create = func(ctx context.Context, c apiClient) error { return errorOf(c.SetSchedule(ctx, topic, e.Key, config)) }
	// The server normalizes the timing, so compare its responses. No details are reported, to keep the message out of
	// the log.
	r.replace = func(ctx context.Context, c apiClient) (bool, error) {
		previous, err := c.GetSchedule(ctx, topic, e.Key)
		if err != nil {
			return false, err
		}
		updated, err := c.SetSchedule(ctx, topic, e.Key, config)
		return err == nil && !reflect.DeepEqual(updated.ScheduleConfig, previous.ScheduleConfig), err
	}
	return r, r.locate(err)
}

func declaredLink(e setting.Entry) (*resource, error) {
	r := &resource{declaration: declare(e), kind: "link", name: e.Key}
	target := r.flags.String("target", "", "")
	_, err := r.read(queue.ValidateTopicName)
	r.topics = []string{e.Key, *target}
	if err == nil && !r.deleted {
		err = r.locate(queue.ValidateTopicName("target", *target))
	}
	r.inspect = func(ctx context.Context, c apiClient) (resourceState, error) {
		link, err := c.GetLink(ctx, e.Key)
		if err != nil || r.deleted || resolvesTo(ctx, c, *target, link.Target) {
			return resourceState{}, err
		}
		state := resourceState{changes: r.differences("target", link.Target, *target)}
		if !link.Dangling {
			state.affects = func() []string {
				return dependents.Find(ctx, c.Client, link.Target, dependentsTimeout).AfterSwitch(ctx, c.Client, *target)
			}
		}
		return state, nil
	}
	r.create = func(ctx context.Context, c apiClient) error { return errorOf(c.SetLink(ctx, e.Key, *target)) }
	r.update = r.create
	r.remove = func(ctx context.Context, c apiClient) error { return c.DeleteLink(ctx, e.Key) }
	return r, err
}

func errorOf[T any](_ T, err error) error { return err }

// resolvesTo reports whether name is the topic's name or a link to the topic. The server stores only the topic's name.
func resolvesTo(ctx context.Context, c apiClient, name, topic string) bool {
	if name == topic || name == "" {
		return name == topic
	}
	t, err := c.GetTopic(ctx, name)
	return err == nil && t.Name == topic
}

func orEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}
