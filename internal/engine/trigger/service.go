package trigger

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deps are what a Service stands on. All but Hooks are required.
type Deps struct {
	Meta    meta.Store
	Topics  *topics.Service
	Consume *consume.Service
	Waker   *Waker
	// Quiet is messageage.Service.Quiet.
	Quiet  func(sub queue.SubscriptionID, since queue.Millis) bool
	IDs    *queue.IDs
	Clock  queue.Clock
	Logger *slog.Logger
	Hooks
}

// Service manages and dispatches triggers. Safe for concurrent use.
type Service struct {
	Deps
}

// New makes a Service.
func New(d Deps) *Service {
	if d.Target == nil {
		d.Target = func(Config) (Target, error) { return nil, errors.New("this process calls no targets") }
	}
	return &Service{d}
}

func (s *Service) find(ctx context.Context, topic, name string) (*topics.Map, *record.Subscription, error) {
	if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
		return nil, nil, err
	}
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return nil, nil, err
	}
	if sub := m.Subscriptions[name]; sub != nil {
		return m, sub, nil
	}
	return nil, nil, notFound(name, queue.CodeSubscriptionNotFound, "the topic has no such subscription")
}

func (s *Service) findTrigger(ctx context.Context, topic, name string) (*topics.Map, *record.Subscription, error) {
	m, sub, err := s.find(ctx, topic, name)
	if err == nil && sub.Trigger == nil {
		err = notFound(name, queue.CodeTriggerNotFound, "the subscription has no trigger")
	}
	return m, sub, err
}

func notFound(name string, code queue.Code, message string) error {
	return &queue.Error{Op: "find trigger", Subject: name, Kind: queue.KindNotFound, Code: code, Message: message}
}

// Put gives a subscription a trigger, or replaces its config, which ends a rest. An empty Secret keeps the one that the same URL
// has. The answer has no Health.
//
// Errors: NotFound for topic or subscription; Invalid; Denied as topics.CheckScope; those of Hooks.Check; the store's.
func (s *Service) Put(ctx context.Context, topic, subscription string, c Config) (_ Trigger, created bool, _ error) {
	c, err := Normalize(c)
	if err != nil {
		return Trigger{}, false, err
	}
	m, sub, err := s.find(ctx, topic, subscription)
	if err != nil {
		return Trigger{}, false, err
	}
	have := sub.Trigger
	if have != nil && c.Secret == "" && c.URL == have.URL {
		c.Secret = have.Secret
	}
	scope := topics.ScopeOf(ctx)
	if have != nil && have.TriggerConfig == c && !scope.TakesOver(have.Scope, m.Name) {
		s.Waker.OnChanged(m, sub) // the call that stored it may have stopped before this
		return shown(m, sub), false, nil
	}
	if err := topics.CheckScope(ctx, "a trigger", m); err != nil {
		return Trigger{}, false, err
	}
	if s.Check != nil {
		if err := s.Check(ctx, c); err != nil {
			return Trigger{}, false, err
		}
	}
	sub, err = s.Topics.SetTrigger(ctx, m, subscription, func(old *record.Trigger) *record.Trigger {
		now := s.Clock.Millis()
		if old == nil {
			return &record.Trigger{ID: s.IDs.ID(), TriggerConfig: c, Created: now, Modified: now, Scope: scope}
		}
		return &record.Trigger{ID: old.ID, TriggerConfig: c, Created: old.Created, Modified: max(now, old.Modified+1), Scope: scope}
	})
	if err != nil {
		return Trigger{}, false, err
	}
	return shown(m, sub), have == nil, nil
}

func paused(m *topics.Map, sub *record.Subscription) bool {
	return m.Topic.Paused || sub.Paused || suspended(m, sub)
}

// suspended reports whether the topic was renamed out of the prefixes of the token that set the trigger.
func suspended(m *topics.Map, sub *record.Subscription) bool {
	return !sub.Trigger.Scope.Covers(m.Name)
}

func shown(m *topics.Map, sub *record.Subscription) Trigger {
	t := sub.Trigger
	out := Trigger{
		Topic: m.Name, Subscription: sub.Name, Config: t.TriggerConfig, HasSecret: t.Secret != "", Paused: paused(m, sub),
		Suspended: suspended(m, sub), Created: t.Created, Modified: t.Modified,
	}
	out.Secret = ""
	return out
}

// Get reads a trigger and its health. Errors: NotFound for topic, subscription or trigger; the store's.
func (s *Service) Get(ctx context.Context, topic, subscription string) (Trigger, error) {
	m, sub, err := s.findTrigger(ctx, topic, subscription)
	if err != nil {
		return Trigger{}, err
	}
	return s.Describe(ctx, m, sub)
}

// Describe is Get for a subscription that has been read, and has a trigger.
func (s *Service) Describe(ctx context.Context, m *topics.Map, sub *record.Subscription) (Trigger, error) {
	st, err := s.readState(ctx, sub.Trigger.ID)
	if err != nil {
		return Trigger{}, err
	}
	out := shown(m, sub)
	h := st.healthOf(sub.Trigger)
	if h.Failures += h.Rejections; deferred(&h, s.Clock.Millis()) {
		h.RetryAt = max(h.RetryAt, h.DeferredUntil)
	}
	out.Health.TriggerHealth = h
	if suspended(m, sub) {
		out.Health.LastFailure, out.Health.LastError = m.Topic.Modified, topics.SuspensionMessage("trigger")
	}
	b, err := s.Consume.TotalBacklog(ctx, m, sub)
	if b.Oldest != 0 {
		out.Health.Lag = max(0, s.Clock.Millis().Sub(b.Oldest))
	}
	return out, err
}

// Delete removes a trigger. Calls under way are finished, and the subscription stays. Errors as Get.
func (s *Service) Delete(ctx context.Context, topic, subscription string) error {
	m, sub, err := s.findTrigger(ctx, topic, subscription)
	if err != nil {
		return err
	}
	if _, err := s.Topics.SetTrigger(ctx, m, subscription, func(*record.Trigger) *record.Trigger { return nil }); err != nil {
		return err
	}
	_, _ = s.Meta.Apply(ctx, meta.Delete{Key: record.TriggerStateKey(sub.Trigger.ID), Kind: meta.KindTriggerState}) // or it expires
	return nil
}

// List gives the triggers of a topic, or with "" of all topics, by name. Errors: NotFound for the topic; the store's.
func (s *Service) List(ctx context.Context, topic string) (all []Trigger, _ error) {
	found, err := s.triggeredTopics(ctx, topic)
	if err != nil {
		return nil, err
	}
	for _, m := range found {
		for _, sub := range m.Triggered() {
			t, err := s.Describe(ctx, m, sub)
			if err != nil {
				return nil, err
			}
			all = append(all, t)
		}
	}
	return all, nil
}

// triggeredTopics reads one topic, or with "" all that have triggers.
func (s *Service) triggeredTopics(ctx context.Context, topic string) (found []*topics.Map, _ error) {
	if topic != "" {
		m, err := s.Topics.Reload(ctx, topic)
		return []*topics.Map{m}, err
	}
	for name, err := range meta.Records[*record.Name](ctx, s.Meta, meta.Range{PK: record.NamespacePK}) {
		if err != nil {
			return nil, err
		}
		if name.IsLink() {
			continue
		}
		switch m, err := s.Topics.OpenID(ctx, name.Name, name.Topic); {
		case queue.Is(err, queue.KindNotFound):
		case err != nil:
			return nil, err
		case len(m.Triggered()) > 0:
			found = append(found, m)
		}
	}
	return found, nil
}

// Declaration is a trigger as a stack or configuration file has it.
type Declaration struct {
	Topic, Subscription string
	Config
}

// Declare puts triggers as Declared, and deletes the other ones that are. It goes on after one that fails, but then deletes
// nothing unless the topic or subscription was missing. It reads all topics.
func (s *Service) Declare(ctx context.Context, all []Declaration) error {
	var errs []error
	kept, sure := make(map[[2]string]bool), true
	for _, d := range all {
		d.Declared = true
		t, _, err := s.Put(ctx, d.Topic, d.Subscription, d.Config)
		if kept[[2]string{t.Topic, t.Subscription}] = true; err != nil {
			errs = append(errs, fmt.Errorf("trigger of %s/%s: %w", d.Topic, d.Subscription, err))
			code := queue.CodeOf(err)
			sure = sure && (code == queue.CodeTopicNotFound || code == queue.CodeSubscriptionNotFound)
		}
	}
	found, err := s.triggeredTopics(ctx, "")
	for _, m := range found {
		for _, sub := range m.Triggered() {
			if sure && sub.Trigger.Declared && !kept[[2]string{m.Name, sub.Name}] {
				errs = append(errs, s.Delete(ctx, m.Name, sub.Name))
			}
		}
	}
	return errors.Join(append(errs, err)...)
}
