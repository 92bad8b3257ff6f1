package jobqueue

import (
	"cmp"
	"context"
	"reflect"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the layout and the defaults of a job queue.

const (
	jobMaxDeliveries = 5
	jobResultLookup  = 7 * 24 * time.Hour
	jobMaxLatency    = 24 * time.Hour
	jobDedupWindow   = 24 * time.Hour
	// keepFinishedJobs is the retention.consumed of the jobs' topic.
	keepFinishedJobs = time.Hour

	// MaxBackfillSegments is the limit of a conditional send, which must name every open segment.
	MaxBackfillSegments = queue.MaxExpectedOffsets
	// By default a backfill has one segment for every jobsPerSegment jobs, up to maxDefaultSegments. It is sealed before
	// most jobs have run, so it cannot split for its workers later.
	jobsPerSegment     = 10_000
	maxDefaultSegments = 16
)

// Companion is one of the topics to which the subscription of a job queue writes.
type Companion struct {
	Role record.ReferenceRole
	Part record.JobQueuePart
	// Suffix is appended to the name of the queue, unless the settings name an existing topic.
	Suffix string
}

// Companions returns the companions of a job queue.
func Companions() []Companion {
	return []Companion{
		{record.RoleResult, record.PartResults, wire.ResultsSuffix},
		{record.RoleDeadLetter, record.PartDeadLetters, wire.DeadLettersSuffix},
		{record.RoleCompletion, record.PartAnnouncements, wire.CompletionSuffix},
	}
}

// CompanionNames returns the names that a job queue gives to the companions that it creates.
func CompanionNames(name string) (names []string) {
	for _, c := range Companions() {
		names = append(names, name+c.Suffix)
	}
	return names
}

// Setting returns the field of config that names the companion.
func (c Companion) Setting(config *wire.SubscriptionConfig) **string {
	switch c.Role {
	case record.RoleResult:
		return &config.ResultTopic
	case record.RoleDeadLetter:
		return &config.DeadLetterTopic
	}
	return &config.CompletionTopic
}

// Flag is the companion's setting as flags and files spell it.
func (c Companion) Flag() string { return strings.ReplaceAll(c.Role.Setting(), "_", "-") }

// GivenAttribute is the attribute in which a backfill notes the name of a companion that it has not created. Its outcomes can
// thus be found even without its subscription.
func (c Companion) GivenAttribute() string { return "backfill-" + c.Flag() }

// ValidateName checks that a job queue and its companions can have their names.
func ValidateName(field, name string) error {
	if err := queue.ValidateTopicName(field, name); err != nil {
		return err
	}
	for _, c := range Companions() {
		if limit := queue.MaxNameBytes - len(c.Suffix); len(name) > limit {
			return queue.Invalid(field, limit, "must be at most %d bytes long, to leave room for %s", limit, c.Suffix)
		}
	}
	return nil
}

// NewConfig returns the validated configs of a new job queue's topic and subscription. They have neither the
// deployment's backlog limit, nor what a retry inherits.
//
// Errors: Invalid, with the field named as in the API of topics and subscriptions.
func NewConfig(name string, request wire.JobQueueConfig) (topics.Config, topics.SubscriptionConfig, error) {
	if err := ValidateName("topic", name); err != nil {
		return topics.Config{}, topics.SubscriptionConfig{}, err
	}
	topic, topicErr := jobsConfig(request)
	sub, subErr := workersConfig(name, request.Subscription, request.Backfill != nil)
	return topic, sub, cmp.Or(topicErr, subErr)
}

func jobsConfig(request wire.JobQueueConfig) (topics.Config, error) {
	c, patch, backfill := topics.Defaults(), patchOfConfig(request.Topic), request.Backfill
	c.Delays = record.DelaysAllowed
	if backfill == nil {
		c.MaxDelay, c.DedupWindow, c.Retention.Consumed = queue.MaxMaxDelay, jobDedupWindow, keepFinishedJobs
		if r := patch.Retention; r != nil && r.Age != nil && *r.Age > 0 && *r.Age <= keepFinishedJobs.Seconds() {
			c.Retention.Consumed = 0 // it must be below the age
		}
	} else {
		c.MinSegments, c.MaxSegments = int(min(1+(max(backfill.Jobs, 1)-1)/jobsPerSegment, maxDefaultSegments)), MaxBackfillSegments
	}
	c, err := topics.PatchConfig(c, patch)
	switch {
	case err != nil:
		return c, err
	case c.Attributes[record.OriginAttribute] != "":
		return c, queue.Invalid("attributes."+record.OriginAttribute, nil, "is reserved in a job queue")
	case backfill == nil:
		return c, nil
	case backfill.Jobs == 0:
		return c, queue.Invalid("backfill.jobs", 1, "must be at least 1")
	case c.DedupWindow > 0:
		return c, queue.Invalid("dedup_window", 0, "must be 0 in a backfill, which runs every job of its list")
	case c.Retention != (topics.Retention{}) || c.Compaction != "":
		return c, queue.Invalid("retention", nil, "a backfill keeps everything until it is removed, so it has no retention or compaction")
	}
	return c, queue.Whole("scaling.max_segments", c.MaxSegments, 1, MaxBackfillSegments)
}

// workersConfig returns the validated config of a job queue's subscription.
func workersConfig(name string, request wire.SubscriptionConfig, isBackfill bool) (topics.SubscriptionConfig, error) {
	defaults := wire.SubscriptionConfig{
		MaxDeliveries: new(jobMaxDeliveries), Backoff: &[]float64{1, 5, 30, 60}, ResultLookup: new(jobResultLookup.Seconds()),
		Fair: new(true),
	}
	if isBackfill { // its jobs run in the order of their list
		defaults.Fair = nil
	}
	for _, c := range Companions() {
		*c.Setting(&defaults) = new(name + c.Suffix)
	}
	merged := OverlaySettings(defaults, request)
	if err := checkWorkersRequest(&merged); err != nil {
		return topics.SubscriptionConfig{}, err
	}
	config, err := topics.NewSubscriptionConfig(merged)
	fillMaxLatency(&config, isBackfill)
	return config, err
}

// fillMaxLatency replaces a max_latency of 0, which asks for the default, by that of a job queue.
func fillMaxLatency(c *topics.SubscriptionConfig, isBackfill bool) {
	if isBackfill { // its jobs are all due at once
		c.MaxLatency = cmp.Or(c.MaxLatency, queue.MaxMaxLatency)
	}
	c.MaxLatency = cmp.Or(c.MaxLatency, jobMaxLatency)
}

// checkWorkersRequest rejects the settings with which a job could end without an outcome that a lookup finds. It ignores nil fields.
func checkWorkersRequest(p *wire.SubscriptionConfig) error {
	for _, c := range Companions() {
		if name := *c.Setting(p); name != nil && *name == "" {
			return queue.Invalid(c.Role.Setting(), nil, "is required in a job queue")
		}
	}
	switch {
	case p.MaxDeliveries != nil && *p.MaxDeliveries == 0:
		return queue.Invalid("max_deliveries", queue.MaxDeliveries, "must be 1 to %d in a job queue, so that every job ends", queue.MaxDeliveries)
	case p.ResultLookup != nil && *p.ResultLookup == 0:
		return queue.Invalid("result_lookup", nil, "must not be 0 in a job queue, whose statuses it keeps")
	case p.Filter != nil && !p.Filter.IsZero():
		return queue.Invalid("filter", nil, "is not possible in a job queue, which runs all its jobs")
	}
	return nil
}

// companionConfig returns the config of a companion of the queue. It ignores the deployment's defaults, which
// would drop dead letters, or stop the workers because nobody consumes the results.
func (p *plan) companionConfig(ctx context.Context, c Companion, resultLookup time.Duration) topics.Config {
	mark, config := p.queue.Mark, topics.Defaults()
	config.Attributes = record.JobQueueMark{ID: mark.ID, Part: c.Part, Backfill: mark.Backfill}.AddTo(nil)
	if mark.Backfill {
		return config
	}
	if c.Part == record.PartResults {
		config.Retention.Consumed = resultLookup
	}
	if limit, required := p.DefaultBacklogLimit(ctx); required { // a tenant gets no topic without a limit
		config.MaxBacklogBytes = limit
	}
	return config
}

// OverlaySettings returns base with the fields that patch sets. All fields of a config are pointers.
func OverlaySettings(base, patch wire.SubscriptionConfig) wire.SubscriptionConfig {
	to, from := reflect.ValueOf(&base).Elem(), reflect.ValueOf(patch)
	for i := range from.NumField() {
		if !from.Field(i).IsZero() {
			to.Field(i).Set(from.Field(i))
		}
	}
	return base
}

// patchOfConfig is the inverse of ConfigOfPatch. As in the creation of a topic, an empty retention asks to keep everything.
func patchOfConfig(c wire.TopicConfig) wire.TopicPatch {
	p := wire.TopicPatch{Attributes: make(map[string]*string)}
	for name, value := range c.Attributes {
		p.Attributes[name] = &value
	}
	for field, value := range reflect.ValueOf(c).Fields() {
		if field.Name != "Attributes" {
			reflect.ValueOf(&p).Elem().FieldByName(field.Name).Set(value)
		}
	}
	if p.Retention != nil && *p.Retention == (wire.Retention{}) {
		p.Retention = &wire.Retention{Age: new(0.0), Bytes: new(int64(0)), Consumed: new(0.0)}
	}
	return p
}
