package backfill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"

	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// MaxSegments is the limit of a backfill's open segments.
const MaxSegments = jobqueue.MaxBackfillSegments

// Options configure a backfill.
type Options struct {
	// Settings has the subscription's settings that the user has chosen. The topics that it names must exist.
	Settings client.SubscriptionConfig
	// Segments is the number of segments of a new backfill, up to MaxSegments. 0 selects it by the number of jobs.
	Segments int
	// Warn receives warnings for the user.
	Warn func(text string)
}

// Validate checks the name and the options of a backfill by the server's rules, without a request.
func Validate(name string, o Options) error {
	if err := jobqueue.ValidateName("NAME", name); err != nil {
		return err
	}
	_, _, err := jobqueue.NewConfig(name, o.config(&wire.BackfillConfig{Jobs: 1}))
	return err
}

func (o Options) config(list *wire.BackfillConfig) wire.JobQueueConfig {
	config := wire.JobQueueConfig{Subscription: o.Settings, Backfill: list}
	if o.Segments > 0 {
		config.Topic.Scaling = &client.Scaling{MinSegments: &o.Segments}
	}
	return config
}

// list identifies the jobs of an existing backfill.
func (b *Backfill) list() *wire.BackfillConfig {
	return &wire.BackfillConfig{Jobs: b.Jobs, Checksum: b.mark.Checksum}
}

// Create creates a backfill, or configures an existing one with the same jobs. It sends nothing.
func Create(ctx context.Context, c *client.Client, name string, jobs *Jobs, o Options) (b *Backfill, resumed bool, err error) {
	list := &wire.BackfillConfig{Jobs: jobs.Len(), Checksum: jobs.checksum()}
	if jobs.retryOf != nil {
		list.RetryOf = jobs.retryOf.Name
	}
	b, err = Open(ctx, c, name)
	resumed = err == nil
	if errors.Is(err, client.ErrTopicNotFound) {
		b, err = create(ctx, c, name, list, o)
	}
	if err == nil && jobs.retryOf != nil {
		err = b.CheckRetryOf(jobs.retryOf)
	}
	if err != nil {
		return nil, false, err
	}
	// This compares the jobs. Configure handles a missing subscription.
	if _, err := c.OpenJobQueue(ctx, name, wire.JobQueueConfig{Backfill: list}); err != nil && !errors.Is(err, client.ErrTopicNotFound) {
		return nil, false, err
	}
	err = b.Configure(ctx, o)
	return b, resumed, err
}

func create(ctx context.Context, c *client.Client, name string, list *wire.BackfillConfig, o Options) (*Backfill, error) {
	for _, companion := range jobqueue.Companions() {
		if given := valueOr(*companion.Setting(&o.Settings), ""); given != "" {
			if err := warnOfLimits(ctx, c, companion, given, o.Warn); err != nil {
				return nil, err
			}
		}
	}
	_, err := c.CreateJobQueue(ctx, name, o.config(list))
	if err != nil && !isTaken(err) {
		return nil, err
	}
	b, openErr := Open(ctx, c, name) // another process may have been first, with other settings
	if errors.Is(openErr, client.ErrTopicNotFound) {
		return nil, cmp.Or(err, openErr)
	}
	return b, openErr
}

func isTaken(err error) bool {
	return errors.Is(err, client.ErrTopicExists) || errors.Is(err, client.ErrSubscriptionExists)
}

// warnOfLimits warns if a topic that a flag has named does not keep everything.
func warnOfLimits(ctx context.Context, c *client.Client, companion jobqueue.Companion, name string, warn func(string)) error {
	t, err := c.GetTopic(ctx, name)
	if err != nil {
		return fmt.Errorf("--%s: %w", companion.Flag(), err)
	}
	if !t.Unbounded {
		warn(fmt.Sprintf("topic %s has a retention, which also drops what this backfill stores there", name))
	}
	if limit := valueOr(t.Config.MaxBacklogBytes, 0); limit > 0 && companion.Part == record.PartResults {
		warn(fmt.Sprintf("the backfill waits whenever topic %s has %s of unread results", name, units.FormatBytes(float64(limit))))
	}
	return nil
}

// Configure applies o.Settings to the subscription.
func (b *Backfill) Configure(ctx context.Context, o Options) error {
	if err := b.checkNotRemoving(); err != nil {
		return err
	}
	sub, err := b.client.GetSubscriptionSettings(ctx, b.Name, Subscription)
	if errors.Is(err, client.ErrSubscriptionNotFound) {
		sub, err = b.subscribe(ctx, o)
	}
	if err != nil {
		return err
	}
	for _, c := range jobqueue.Companions() {
		// The subscription has the current name, and hides one that a worker's token may not see.
		used, original := valueOr(*c.Setting(&sub.Config), ""), cmp.Or(b.attribute(c.GivenAttribute()), b.Name+c.Suffix)
		if given := valueOr(*c.Setting(&o.Settings), used); given != used && given != original {
			return conflictf("--%s: backfill %s uses topic %s, and that cannot be changed", c.Flag(), b.Name, used)
		}
		*c.Setting(&o.Settings) = nil
	}
	if have := valueOr(sub.Config.Ordering, ""); valueOr(o.Settings.Ordering, have) != have {
		return conflictf("--ordering: backfill %s has the ordering %s, and that cannot be changed", b.Name, have)
	}
	o.Settings.Ordering = nil
	if reflect.DeepEqual(jobqueue.OverlaySettings(sub.Config, o.Settings), sub.Config) { // a worker's token may not update it
		return nil
	}
	_, err = b.client.UpdateSubscription(ctx, b.Name, Subscription, o.Settings)
	return err
}

// subscribe creates the missing subscription, unless jobs may have finished: it would run them again.
func (b *Backfill) subscribe(ctx context.Context, o Options) (*client.Subscription, error) {
	s, err := b.Status(ctx)
	switch {
	case err != nil:
		return nil, err
	case s.State == wire.JobQueueSubscriptionDeleted:
		return nil, b.SubscriptionDeletedError()
	}
	_, err = b.client.CreateJobQueue(ctx, b.Name, wire.JobQueueConfig{Subscription: o.Settings, Backfill: b.list()})
	if err != nil && !errors.Is(err, client.ErrSubscriptionExists) { // another process was first, with other settings
		return nil, err
	}
	return b.client.GetSubscriptionSettings(ctx, b.Name, Subscription)
}

// SubscriptionDeletedError returns the error for a backfill in the state wire.JobQueueSubscriptionDeleted.
func (b *Backfill) SubscriptionDeletedError() error {
	return conflictf("subscription %s of backfill %s was deleted, so it is unknown which jobs have finished; to run all jobs again, "+
		"choose another name, or first delete the backfill and its results with: spillway backfill remove %[2]s", Subscription, b.Name)
}

// RecreateTopics has the server create the backfill's own topics again if they were deleted, because it cannot end without them. It
// warns of each. Topics that a flag or a rename has named are the user's to create.
func (b *Backfill) RecreateTopics(ctx context.Context, s *Status, warn func(text string)) error {
	if s.HasEnded() || s.State == wire.JobQueueRemoving || s.State == wire.JobQueueSubscriptionDeleted {
		return nil
	}
	content := map[record.JobQueuePart]string{
		record.PartResults: "results", record.PartDeadLetters: "failures", record.PartAnnouncements: "announcements",
	}
	var warnings []string
	for _, c := range jobqueue.Companions() {
		if name := s.topicOf(c); name == b.Name+c.Suffix && b.attribute(c.GivenAttribute()) == "" {
			switch _, err := b.client.GetTopic(ctx, name); {
			case errors.Is(err, client.ErrTopicNotFound):
				warnings = append(warnings, fmt.Sprintf("topic %s was deleted, and has been created again; any earlier %s are gone", name, content[c.Part]))
			case err != nil:
				return err
			}
		}
	}
	if len(warnings) == 0 {
		return nil
	}
	switch _, err := b.client.CreateJobQueue(ctx, b.Name, wire.JobQueueConfig{Backfill: b.list()}); {
	case errors.Is(err, client.ErrForbidden): // a worker's token cannot repair it, and the status names the problem
		return nil
	case err != nil:
		return err
	}
	for _, text := range warnings {
		warn(text)
	}
	return nil
}
