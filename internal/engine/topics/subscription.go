package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SubscriptionConfig is the configuration of a subscription. CreateSubscription replaces a VisibilityTimeout and a
// MaxInFlight of 0 by defaults.
type SubscriptionConfig = record.SubscriptionConfig

// SubscriptionDefaults is the default config of a subscription.
func SubscriptionDefaults() SubscriptionConfig {
	return SubscriptionConfig{VisibilityTimeout: queue.DefaultVisibilityTimeout, MaxInFlight: queue.DefaultMaxInFlight}
}

// PatchSubscriptionConfig returns c with the settings of p applied, validated and normalized. Nil fields of p change
// nothing. Ordering and Start are ignored, as they are fixed when a subscription is created.
//
// Errors: Invalid, with the field named as in the API.
func PatchSubscriptionConfig(c SubscriptionConfig, p wire.SubscriptionConfig) (SubscriptionConfig, error) {
	applySubscriptionPatch(&c, &p)
	return normalSubscription(c)
}

func applySubscriptionPatch(c *SubscriptionConfig, p *wire.SubscriptionConfig) {
	setSeconds(&c.VisibilityTimeout, p.VisibilityTimeout)
	set(&c.MaxDeliveries, p.MaxDeliveries)
	set(&c.DeadLetterTopic, p.DeadLetterTopic)
	set(&c.MaxInFlight, p.MaxInFlight)
	set(&c.Filter, p.Filter)
	set(&c.Fair, p.Fair)
	set(&c.MaxInFlightPerKey, p.MaxInFlightPerKey)
	if p.Backoff != nil {
		c.Backoff = make([]time.Duration, len(*p.Backoff))
		for i, seconds := range *p.Backoff {
			c.Backoff[i] = amount.FromSeconds(seconds)
		}
	}
}

// normalSubscription validates a config, except for the existence of the dead-letter topic, and normalizes it, with times
// rounded to milliseconds. Errors are Invalid and name the field as the API does.
func normalSubscription(c SubscriptionConfig) (SubscriptionConfig, error) {
	if len(c.Backoff) > queue.MaxBackoffSteps {
		return c, queue.Invalid("backoff", queue.MaxBackoffSteps, "has more than %d steps", queue.MaxBackoffSteps)
	}
	c.VisibilityTimeout = c.VisibilityTimeout.Round(time.Millisecond)
	var steps []time.Duration
	for i, d := range c.Backoff {
		steps = append(steps, d.Round(time.Millisecond))
		if err := queue.Within("backoff["+strconv.Itoa(i)+"]", steps[i], 0, queue.MaxVisibilityTimeout); err != nil {
			return c, err
		}
	}
	c.Backoff = steps
	if c.Filter.IsZero() {
		c.Filter = queue.Filter{}
	}
	err := cmp.Or(
		queue.Within("visibility_timeout", c.VisibilityTimeout, queue.MinVisibilityTimeout, queue.MaxVisibilityTimeout),
		queue.Whole("max_in_flight", c.MaxInFlight, 1, queue.MaxMaxInFlight),
		queue.Whole("max_deliveries", c.MaxDeliveries, 0, queue.MaxDeliveries),
		queue.Whole("max_in_flight_per_key", c.MaxInFlightPerKey, 0, queue.MaxMaxInFlightPerKey),
		c.Filter.Headers.Validate("filter.headers"),
	)
	switch {
	case err != nil:
		return c, err
	case c.Ordering != record.OrderingNone && c.Ordering != record.OrderingKey:
		return c, queue.Invalid("ordering", nil, "must be none or key")
	case c.MaxDeliveries > 0 && c.DeadLetterTopic == "":
		return c, queue.Invalid("dead_letter_topic", nil, "is required with max_deliveries: it receives the messages that have used up their deliveries")
	case c.MaxDeliveries == 0 && c.DeadLetterTopic != "":
		return c, queue.Invalid("max_deliveries", nil, "is required with dead_letter_topic")
	case c.DeadLetterTopic != "":
		return c, queue.ValidateTopicName("dead_letter_topic", c.DeadLetterTopic)
	}
	return c, nil
}

// CreateSubscription creates a subscription. It is idempotent: created is false if a subscription of that name with the same
// config and start exists, whatever its current position.
//
// Errors: NotFound with CodeTopicNotFound; Exists with CodeSubscriptionExists if the existing one has a different
// config or start; Invalid, also if the topic has queue.MaxSubscriptions already or the dead-letter
// topic does not exist; Conflict if the topic is being changed by others all the time.
func (s *Service) CreateSubscription(ctx context.Context, topic, name string, cfg SubscriptionConfig, start Start) (sub *record.Subscription, created bool, _ error) {
	return s.CreateSubscriptionWith(ctx, topic, NewSubscription{name, cfg, start}, func(*Map) *wire.TopicPatch { return nil })
}

// NewSubscription is a subscription to create.
type NewSubscription struct {
	Name   string
	Config SubscriptionConfig
	Start  Start
}

// CreateSubscriptionWith is CreateSubscription that changes the topic in the same transaction, and so not if the subscription exists.
// patchOf gives the change for the topic as it is, or nil. It must not change the scaling.
func (s *Service) CreateSubscriptionWith(ctx context.Context, topic string, n NewSubscription, patchOf func(*Map) *wire.TopicPatch) (sub *record.Subscription, created bool, _ error) {
	name, cfg, start := n.Name, n.Config, n.Start
	if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
		return nil, false, err
	}
	defaults := SubscriptionDefaults()
	cfg.VisibilityTimeout = cmp.Or(cfg.VisibilityTimeout, defaults.VisibilityTimeout)
	cfg.MaxInFlight = cmp.Or(cfg.MaxInFlight, defaults.MaxInFlight)
	cfg, err := normalSubscription(cfg)
	if err != nil {
		return nil, false, err
	}
	err = s.commit(ctx, "create subscription", topic, func() ([]meta.Op, error) {
		m, err := s.Reload(ctx, topic)
		if err != nil {
			return nil, err
		}
		now, have := s.clock.Millis(), m.Subscriptions[name]
		sub = &record.Subscription{
			Topic: m.ID(), Name: name, ID: s.ids.Subscription(), SubscriptionConfig: cfg, Start: start.text(), Created: now, Modified: now,
		}
		if created = have == nil; !created {
			sub, err = s.settleExisting(ctx, m, have, sub)
			return nil, err
		}
		if err := s.setDeadLetterTopic(ctx, m, sub); err != nil {
			return nil, err
		}
		if n := len(m.Subscriptions); n >= queue.MaxSubscriptions {
			return nil, queue.Invalid("subscription", queue.MaxSubscriptions, "the topic has %d subscriptions already", n)
		}
		sub.Cut, sub.Behind, err = s.cut(ctx, m, start)
		if patch := patchOf(m); patch != nil && err == nil {
			next, err := s.patched(m.Topic, patch)
			return append([]meta.Op{s.putNew(sub), s.putAt(next, m.Version)}, s.workFor(m, patch)...), err
		}
		// The topic's record gets a new version. Without this, a delayed request could restore a subscription that has been
		// deleted in the meantime. It also makes the limit of subscriptions exact.
		return []meta.Op{s.putNew(sub), s.putAt(m.Topic, m.Version)}, err
	})
	if err != nil {
		return nil, false, err
	}
	return sub, created, nil
}

// settleExisting is the result of a creation if there is a subscription of that name. Its dead-letter topic may go by the name that
// it was given by, or by one that it has now.
func (s *Service) settleExisting(ctx context.Context, m *Map, stored, want *record.Subscription) (*record.Subscription, error) {
	if stored.DeadLetterTopic != want.DeadLetterTopic {
		if _, err := s.bindDeadLetterTopic(ctx, want); err != nil {
			return nil, err
		}
	}
	have, err := s.shown(ctx, m, stored)
	if err != nil {
		return nil, err
	}
	if want.DeadLetterTopic == stored.DeadLetterTopic || want.DeadLetterID != "" && want.DeadLetterID == have.DeadLetterID {
		want.DeadLetterTopic = have.DeadLetterTopic
	}
	want.SQS = have.SQS // the SQS API compares attributes by its own rules
	scope := ScopeOf(ctx)
	how := differences(scope.RedactConfig(have.SubscriptionConfig), scope.RedactConfig(want.SubscriptionConfig))
	if have.DeadLetterTopic != want.DeadLetterTopic && scope.Redact(have.DeadLetterTopic) == scope.Redact(want.DeadLetterTopic) {
		how = append(how, "dead_letter_topic: another topic") // both names are hidden
	}
	if have.Start != want.Start {
		how = append(how, fmt.Sprintf("start: %q, not %q", have.Start, want.Start))
	}
	if len(how) == 0 {
		return have, nil
	}
	return nil, &queue.Error{
		Op: "create subscription", Subject: want.Name, Kind: queue.KindExists, Code: queue.CodeSubscriptionExists,
		Message: "the subscription already exists with a different configuration (" + strings.Join(how, "; ") + "); use PATCH to change it, or seek to move it",
	}
}

func noSubscription(op, name string) error {
	return &queue.Error{
		Op: op, Subject: name, Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound,
		Message: "the topic has no such subscription",
	}
}

// UpdateSubscription changes a subscription's config, but not its position. Errors: NotFound with
// CodeTopicNotFound or CodeSubscriptionNotFound; Invalid; Conflict if it is being changed by others all the time.
func (s *Service) UpdateSubscription(ctx context.Context, topic, name string, patch wire.SubscriptionConfig) (*record.Subscription, error) {
	return s.UpdateSubscriptionWith(ctx, topic, name, patch, SubscriptionHooks{})
}

// SubscriptionHooks are optional callbacks of an update. They may run more than once, and their errors are returned
// unchanged.
type SubscriptionHooks struct {
	// If is a precondition on the current subscription.
	If func(*record.Subscription) error
	// Edit makes changes that depend on the current config. It runs after the patch and before validation.
	Edit func(*SubscriptionConfig) error
}

// UpdateSubscriptionWith is UpdateSubscription with hooks.
func (s *Service) UpdateSubscriptionWith(
	ctx context.Context, topic, name string, patch wire.SubscriptionConfig, hooks SubscriptionHooks,
) (*record.Subscription, error) {
	m, err := s.Reload(ctx, topic)
	if err != nil {
		return nil, err
	}
	return s.changeSubscriptionOf(ctx, m, subscriptionCall{"update subscription", topic, name}, func(sub *record.Subscription) error {
		if err := permitted(hooks.If, sub); err != nil {
			return err
		}
		config := sub.SubscriptionConfig
		applySubscriptionPatch(&config, &patch)
		if err := permitted(hooks.Edit, &config); err != nil {
			return err
		}
		config, err := normalSubscription(config)
		if err != nil {
			return err
		}
		if config.TracksKeys() != sub.TracksKeys() {
			return queue.Invalid("max_in_flight_per_key", nil, "can be changed, but without ordering by key it cannot be added or removed; create another subscription")
		}
		if sub.SubscriptionConfig = config; patch.DeadLetterTopic == nil {
			return nil
		}
		return s.setDeadLetterTopic(ctx, m, sub)
	})
}

// Seek moves a subscription to start. It gets a new id, so that claimed messages can be claimed again, and old receipts become
// invalid. Errors as UpdateSubscription.
//
// Unlike a creation it needs no condition on the topic record: segments that are created in the meantime are read from
// their first message, and have no earlier ones; sealing a segment does not change its offsets.
func (s *Service) Seek(ctx context.Context, topic, name string, start Start) (*record.Subscription, error) {
	return s.seek(ctx, topic, name, start, nil)
}

// seek is Seek with an optional change of the config.
func (s *Service) seek(ctx context.Context, topic, name string, start Start, edit func(*SubscriptionConfig) error) (*record.Subscription, error) {
	for range maxTries {
		m, err := s.Reload(ctx, topic)
		if err != nil {
			return nil, err
		}
		have := m.Subscriptions[name]
		if have == nil {
			return nil, noSubscription("seek subscription", name)
		}
		cut, behind, err := s.cut(ctx, m, start)
		if errors.Is(err, errTorn) {
			continue
		}
		if err != nil {
			return nil, err
		}
		// The same transaction makes the compactor remove the cursors of the old id.
		sub, err := s.changeSubscription(ctx, subscriptionCall{"seek subscription", topic, name}, func(sub *record.Subscription) error {
			if sub.ID != have.ID {
				return errMoved
			}
			sub.ID, sub.Cut, sub.Behind, sub.Drained = s.ids.Subscription(), cut, behind, nil
			if edit != nil {
				return edit(&sub.SubscriptionConfig)
			}
			return nil
		}, s.retire(m.ID(), have.ID))
		if err == nil {
			s.changed(m, sub)
		}
		if !errors.Is(err, errMoved) {
			return sub, err
		}
	}
	return nil, tooBusy("seek subscription", name, false)
}

// errMoved means that the subscription was moved by another call since it was read.
var errMoved = errors.New("the subscription was moved by another call")

// retire makes the compactor remove the cursors of a subscription id.
func (s *Service) retire(topic queue.TopicID, id queue.SubscriptionID) meta.Op {
	due := s.clock.Millis().Add(queue.GracePeriod)
	return record.PutRemoval(&record.Removal{Due: due, Topic: topic, Subscription: id}, s.ids)
}

// subscriptionCall is an operation on a subscription.
type subscriptionCall struct{ op, topic, name string }

// changeSubscription changes a subscription by compare-and-swap; ops beside go into the same transaction.
func (s *Service) changeSubscription(ctx context.Context, of subscriptionCall, change func(*record.Subscription) error, beside ...meta.Op) (*record.Subscription, error) {
	m, err := s.Reload(ctx, of.topic)
	if err != nil {
		return nil, err
	}
	return s.changeSubscriptionOf(ctx, m, of, change, beside...)
}

// changeSubscriptionOf is changeSubscription for a topic that has just been read.
func (s *Service) changeSubscriptionOf(ctx context.Context, m *Map, of subscriptionCall, change func(*record.Subscription) error, beside ...meta.Op) (*record.Subscription, error) {
	if err := queue.ValidateSubscriptionName("subscription", of.name); err != nil {
		return nil, err
	}
	defer s.cache.drop(m.Name)
	sub, err := swap(ctx, s, record.SubscriptionKey(m.ID(), of.name), func(old *record.Subscription) (*record.Subscription, error) {
		old, err := s.shown(ctx, m, old)
		if err != nil {
			return nil, err
		}
		next := *old
		next.Modified = s.clock.Millis()
		return &next, change(&next)
	}, beside...)
	if queue.Is(err, queue.KindNotFound) {
		return nil, noSubscription(of.op, of.name)
	}
	return sub, err
}

// DeleteSubscription removes a subscription; the compactor removes its cursors. Errors:
// NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; the store's.
func (s *Service) DeleteSubscription(ctx context.Context, topic, name string) error {
	m, err := s.Reload(ctx, topic)
	if err != nil {
		return err
	}
	if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
		return err
	}
	defer s.cache.drop(m.Name)
	key := record.SubscriptionKey(m.ID(), name)
	var first *record.Subscription // as the first attempt has read it
	unknown := false
	for range maxTries {
		// By version, so that a delayed request cannot delete a new subscription of the same name.
		sub, version, err := meta.Fetch[*record.Subscription](ctx, s.meta, key)
		switch {
		case queue.Is(err, queue.KindNotFound) && first != nil:
			return nil
		case queue.Is(err, queue.KindNotFound):
			return noSubscription("delete subscription", name)
		case err != nil:
			return queue.Unsure(err, unknown)
		case first != nil && sub.Created != first.Created:
			return nil // deleted, and created again since
		}
		_, err = s.meta.Transact(ctx, []meta.Op{
			meta.Delete{Key: key, If: meta.At(version), Kind: meta.KindSubscription}, s.retire(m.ID(), sub.ID),
		})
		_, refused := meta.AsConditionFailed(err)
		lost := queue.Is(err, queue.KindOutcomeUnknown)
		if !refused && !lost {
			return queue.Unsure(err, unknown)
		}
		first, unknown = sub, unknown || lost
	}
	return tooBusy("delete subscription", name, unknown)
}

// Subscription reads a subscription, bypassing the cache. Errors: NotFound with CodeTopicNotFound or
// CodeSubscriptionNotFound; the store's.
func (s *Service) Subscription(ctx context.Context, topic, name string) (*record.Subscription, error) {
	m, err := s.Reload(ctx, topic)
	if err != nil {
		return nil, err
	}
	sub := m.Subscriptions[name]
	if sub == nil {
		return nil, noSubscription("find subscription", name)
	}
	return s.shown(ctx, m, sub)
}

// ListSubscriptions returns a topic's subscriptions ordered by name, at most limit (1 to queue.MaxPageSize), and the cursor of the
// next page; "" means that there is none.
func (s *Service) ListSubscriptions(ctx context.Context, topic, cursor string, limit int) ([]*record.Subscription, string, error) {
	if err := queue.Whole("limit", limit, 1, queue.MaxPageSize); err != nil {
		return nil, "", err
	}
	if cursor != "" && queue.ValidateSubscriptionName("cursor", cursor) != nil {
		return nil, "", queue.Invalid("cursor", nil, "is not a cursor that a listing returned")
	}
	m, err := s.Reload(ctx, topic)
	if err != nil {
		return nil, "", err
	}
	var out []*record.Subscription
	for _, sub := range m.Subscriptions {
		if sub.Name > cursor {
			out = append(out, sub)
		}
	}
	slices.SortFunc(out, func(a, b *record.Subscription) int { return strings.Compare(a.Name, b.Name) })
	next := ""
	if len(out) > limit {
		out, next = out[:limit], out[limit-1].Name
	}
	for i := range out {
		if out[i], err = s.shown(ctx, m, out[i]); err != nil {
			return nil, "", err
		}
	}
	return out, next, nil
}
