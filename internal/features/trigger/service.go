package trigger

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/lib/detached"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deps are the dependencies of a Service. All but Hold and Hooks are required.
type Deps struct {
	Meta         meta.Store
	CursorGroups *cursorgroup.Store
	Catalog      *catalog.Service
	Topics       *topics.Service
	Consume      *consume.Service
	Produce      *produce.Service
	Delay        *delay.Service
	Backlog      *backlog.Service
	Results      *result.Service
	Waker        *Waker
	IDs          *queue.IDs
	Clock        queue.Clock
	Logger       *slog.Logger
	// Hold suspends all triggers of a copy.
	Hold *copyhold.Hold
	// Deduplicated, unless nil, counts the forwarded messages that their destination has suppressed as duplicates.
	Deduplicated func(sub *record.Subscription, messages int)
	Hooks
}

// Service manages and dispatches triggers. Safe for concurrent use.
type Service struct {
	Deps

	subscribers  *subscriberCache
	participants *participants
	// ReplaceWith sets successor, and then calls retire, which ends inService.
	successor atomic.Pointer[Service]
	inService context.Context //nolint:containedctx // the lifetime of the Service
	retire    context.CancelFunc
	// copies are the large bodies that forwards are copying. Each result is the key of an upload.
	copies detached.Group[string]
}

// New returns a Service.
func New(d Deps) *Service {
	if d.Target == nil {
		d.Target = func(Config) (Target, error) { return nil, errors.New("this process does not run triggers") }
	}
	s := &Service{Deps: d, subscribers: newSubscriberCache(), participants: &participants{byLease: make(map[string][]*participant)}}
	s.inService, s.retire = context.WithCancel(context.Background())
	return s
}

func (s *Service) newTarget(c Config) (Target, error) {
	if c.Topic != "" {
		return topicTarget(c.Topic), nil
	}
	return s.Target(c)
}

func (s *Service) find(ctx context.Context, topic, name string) (*catalog.Map, *record.Subscription, error) {
	if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
		return nil, nil, err
	}
	m, err := s.Catalog.ReloadFor(ctx, topic, name)
	if err != nil {
		return nil, nil, err
	}
	if sub := m.Subscriptions[name]; sub != nil {
		return m, sub, nil
	}
	return nil, nil, cmp.Or(m.DamagedSubscriptions[name], notFound(name, queue.CodeSubscriptionNotFound, "the topic has no such subscription"))
}

func (s *Service) findTrigger(ctx context.Context, topic, name string) (*catalog.Map, *record.Subscription, error) {
	m, sub, err := s.find(ctx, topic, name)
	if err == nil && sub.Trigger == nil {
		err = notFound(name, queue.CodeTriggerNotFound, "the subscription has no trigger")
	}
	return m, sub, err
}

func notFound(name string, code queue.Code, message string) error {
	return &queue.Error{Op: "find trigger", Subject: name, Kind: queue.KindNotFound, Code: code, Message: message}
}

// managedBySNS refuses a change that would make an SNS subscription disappear from the SNS API.
func managedBySNS() error {
	return queue.Invalid("subscription", nil, "belongs to an SNS subscriber, so its trigger cannot be replaced or removed; "+
		"set only its concurrency, change it with the SNS API, or pause or delete the subscription")
}

// Put creates a subscription's trigger or replaces its config, which ends a cooldown. An empty Secret keeps the stored
// secret if the URL is unchanged. The returned Trigger has no Health. For an SNS subscription, the config must have only a
// Concurrency. A synchronous trigger without a Timeout takes its function's. Replacing an asynchronous trigger needs a Mode.
//
// Errors: KindNotFound for the topic or subscription, KindInvalid, and those of topics.CheckScope, Hooks.Check and the
// store.
func (s *Service) Put(ctx context.Context, topic, subscription string, c Config) (_ Trigger, created bool, _ error) {
	if c.Concurrency != 0 && c == (Config{Concurrency: c.Concurrency}) {
		t, err := s.setSNSConcurrency(ctx, topic, subscription, c.Concurrency)
		return t, false, err
	}
	requestedTimeout, requestedMode := c.Timeout, c.Mode
	c, err := Normalize(c)
	if err != nil {
		return Trigger{}, false, err
	}
	m, sub, err := s.find(ctx, topic, subscription)
	if err != nil {
		return Trigger{}, false, err
	}
	current := sub.Trigger
	if current != nil && current.SNS.Protocol != "" && c.SNS.Protocol == "" {
		return Trigger{}, false, managedBySNS()
	}
	if current != nil && c.Secret == "" && c.URL == current.URL {
		c.Secret = current.Secret
	}
	c, warning := s.fitToFunction(ctx, c, requestedTimeout, current)
	scope := topics.SendingScopeOf(ctx)
	if current != nil && current.TriggerConfig == c && !scope.TakesOver(current.Scope, m.Name) {
		s.Waker.OnChanged(m, sub) // the request that stored the config may have stopped before it sent the event
		return s.toTrigger(ctx, m, sub).withWarning(warning), false, nil
	}
	if err := topics.CheckScope(ctx, "a trigger", m); err != nil {
		return Trigger{}, false, err
	}
	if err := s.checkTarget(ctx, m, sub, c); err != nil {
		return Trigger{}, false, err
	}
	var refusal error
	sub, err = s.Topics.SetTrigger(ctx, m, subscription, func(old *record.Trigger) *record.Trigger {
		refusal = checkMode(old, requestedMode)
		if refusal != nil {
			return old
		}
		now := s.Clock.Millis()
		if old == nil {
			return &record.Trigger{ID: s.IDs.ID(), TriggerConfig: c, Created: now, Modified: now, Scope: scope}
		}
		return &record.Trigger{
			ID: old.ID, TriggerConfig: c, Created: old.Created, Modified: max(now, old.Modified+1), Scope: scope,
			Confirmed: old.Confirmed && old.SNS.Endpoint == c.SNS.Endpoint,
		}
	})
	if err := cmp.Or(err, refusal); err != nil {
		return Trigger{}, false, err
	}
	return s.toTrigger(ctx, m, sub).withWarning(warning), current == nil, nil
}

// checkMode refuses to make a trigger synchronous by default, because a webhook's 202 would then acknowledge jobs that have not run.
func checkMode(old *record.Trigger, requested queue.TriggerMode) error {
	if !old.IsAsync() || requested != "" {
		return nil
	}
	return queue.Invalid("mode", nil, "is required, because the trigger is asynchronous and all of its settings are replaced; "+
		"pass async with a job timeout of %v to keep that, or sync to change it", old.JobTimeout)
}

// Prepare validates the config of an SNS subscriber, and returns the trigger for a topics.NewSubscription.
func (s *Service) Prepare(ctx context.Context, c Config) (*record.Trigger, error) {
	c, err := Normalize(c)
	if err == nil && s.Check != nil {
		err = s.Check(ctx, c)
	}
	if err != nil {
		return nil, err
	}
	now := s.Clock.Millis()
	return &record.Trigger{ID: s.IDs.ID(), TriggerConfig: c, Created: now, Modified: now, Scope: topics.SendingScopeOf(ctx)}, nil
}

func (s *Service) checkTarget(ctx context.Context, m *catalog.Map, sub *record.Subscription, c Config) error {
	switch {
	case c.Result && sub.ResultTopic == "":
		return queue.Invalid("result", nil, "needs a subscription with a result_topic")
	case c.Topic != "":
		return s.checkDestination(ctx, m, sub, c.Topic)
	case s.Check != nil:
		return s.Check(ctx, c)
	}
	return nil
}

func paused(m *catalog.Map, sub *record.Subscription) bool {
	return m.Topic.Paused || sub.Paused || suspended(m, sub)
}

// ExternalTarget returns the kind of target that a subscription's trigger calls outside the deployment, such as "webhook". It
// returns "" if the trigger is paused, or only appends to a topic.
func ExternalTarget(m *catalog.Map, sub *record.Subscription) string {
	switch c := &sub.Trigger.TriggerConfig; {
	case paused(m, sub), appendsToTopic(c), c.SNS.IsUndeliverable():
		return ""
	case c.SNS.Protocol != "":
		return "SNS " + c.SNS.Protocol
	case c.Function != "":
		return "function"
	case c.Command != "":
		return "command"
	}
	return "webhook"
}

// suspended reports whether the topic was renamed out of the prefixes of the token that set the trigger.
func suspended(m *catalog.Map, sub *record.Subscription) bool {
	return !sub.Trigger.Scope.Covers(m.Name)
}

func (s *Service) toTrigger(ctx context.Context, m *catalog.Map, sub *record.Subscription) Trigger {
	t := sub.Trigger
	h, _ := s.currentHolds(ctx) // a description must not fail the change that it confirms
	h = s.addKeys(ctx, h, sub)
	out := Trigger{
		Topic: m.Name, Subscription: sub.Name, Config: t.TriggerConfig, HasSecret: t.Secret != "", Paused: h.stop(m, sub),
		Suspension: h.suspensionOf(m, sub), Created: t.Created, Modified: t.Modified, PendingConfirmation: t.PendingConfirmation(),
	}
	out.Secret = ""
	out.Concurrency = concurrency(m, t)
	out.ThrottleRate = throttleRate(m, &t.SNS)
	if t.SNS.IsHTTP() {
		out.Timeout = min(out.Timeout, EndpointTimeout)
	}
	return out
}

// Get returns a trigger and its health. It returns KindNotFound if the topic, subscription or trigger does not exist.
func (s *Service) Get(ctx context.Context, topic, subscription string) (Trigger, error) {
	m, sub, err := s.findTrigger(ctx, topic, subscription)
	if err != nil {
		return Trigger{}, err
	}
	return s.describeWithDestinations(ctx, m, sub)
}

func (s *Service) describeWithDestinations(ctx context.Context, m *catalog.Map, sub *record.Subscription) (Trigger, error) {
	t, err := s.Describe(ctx, m, sub)
	if err != nil {
		return t, err
	}
	if sub.Trigger.IsAsync() {
		st, err := s.Backlog.StatusOf(ctx, m, sub, backlog.StatusReads)
		if err != nil {
			return t, err
		}
		t.CountJobs(&st)
	}
	_, _, err = s.CheckDestinations(ctx, sub, &t)
	return t, err
}

// CountJobs sets Health.RunningJobs from the status of the trigger's subscription, if the trigger is asynchronous.
func (t *Trigger) CountJobs(st *backlog.Status) {
	if t.Mode == queue.TriggerAsync {
		t.Health.RunningJobs = new(st.InFlight)
	}
}

// Describe is like Get, for a subscription that has already been read and has a trigger. It neither checks the destinations
// nor counts jobs.
func (s *Service) Describe(ctx context.Context, m *catalog.Map, sub *record.Subscription) (Trigger, error) {
	st, err := s.readState(ctx, sub.Trigger.ID)
	if err != nil {
		return Trigger{}, err
	}
	out := s.toTrigger(ctx, m, sub)
	h := st.healthOf(sub.Trigger)
	h.Failures += h.Rejections
	if retryAfterActive(&h, s.Clock.Millis()) {
		h.RetryAt = max(h.RetryAt, h.DeferredUntil)
	}
	out.Health = Health{TriggerHealth: h, Drops: st.Drops, DeadLetters: st.DeadLetters, Duplicates: st.Duplicates()}
	out.Health.Starts = startHealthOf(&st.TriggerState, sub.Trigger, s.Clock.Millis())
	out.Health.ReplayFrom, out.Health.MaybeReplayed = replayFrom(&st.TriggerState, sub)
	if out.Suspended() {
		out.Health.LastFailure, out.Health.LastError = m.Topic.Modified, out.Suspension.message()
	}
	b, err := s.Backlog.TotalBacklog(ctx, m, sub)
	if b.Oldest != 0 {
		out.Health.Lag = max(0, s.Clock.Millis().Sub(b.Oldest))
	}
	return out, err
}

// Delete removes a trigger and keeps its subscription. Calls in flight run to completion. Errors are those of Get,
// and KindInvalid for an SNS subscriber.
func (s *Service) Delete(ctx context.Context, topic, subscription string) error {
	m, sub, err := s.findTrigger(ctx, topic, subscription)
	if err != nil {
		return err
	}
	if sub.Trigger.SNS.Protocol != "" {
		return managedBySNS()
	}
	if !topics.MayDelete(ctx, topics.Instance{Topic: m.ID(), Subscription: sub.Created, Created: sub.Trigger.Created}) {
		return &queue.Error{
			Op: "delete trigger", Subject: subscription, Kind: queue.KindNotFound, Code: queue.CodeTriggerNotFound, Message: "the trigger was created again",
		}
	}
	_, err = s.Topics.SetTrigger(ctx, m, subscription, func(old *record.Trigger) *record.Trigger {
		if old != nil && old.ID != sub.Trigger.ID { // already deleted, and created again
			return old
		}
		return nil
	})
	if err != nil {
		return err
	}
	_, _ = s.Meta.Apply(ctx, meta.Delete{Key: record.TriggerStateKey(sub.Trigger.ID), Kind: meta.KindTriggerState}) // on failure the state expires later
	return nil
}

// List returns the triggers of a topic, or of all topics if topic is "", sorted by name. It returns KindNotFound if the
// topic does not exist.
func (s *Service) List(ctx context.Context, topic string) (all []Trigger, _ error) {
	found, err := s.triggeredTopics(ctx, topic)
	if err != nil {
		return nil, err
	}
	for _, m := range found {
		for _, sub := range m.Triggered() {
			t, err := s.describeWithDestinations(ctx, m, sub)
			if _, damaged := meta.AsDamaged(err); damaged {
				continue // the subscription's status reports it
			}
			if err != nil {
				return nil, err
			}
			all = append(all, t)
		}
	}
	return all, nil
}

// triggeredTopics reads one topic, or all topics with triggers if topic is "".
func (s *Service) triggeredTopics(ctx context.Context, topic string) (found []*catalog.Map, _ error) {
	if topic != "" {
		m, err := s.Catalog.Reload(ctx, topic)
		return []*catalog.Map{m}, err
	}
	for name, err := range meta.Records[*record.Name](ctx, s.Meta, meta.Range{PK: record.NamespacePK, IncludeDamaged: true}) {
		if err != nil {
			return nil, err
		}
		if name.IsLink() {
			continue
		}
		m, err := s.Catalog.OpenID(ctx, name.Name, name.Topic)
		switch _, damaged := meta.AsDamaged(err); {
		case damaged, queue.Is(err, queue.KindNotFound):
		case err != nil:
			return nil, err
		case len(m.Triggered()) > 0:
			found = append(found, m)
		}
	}
	return found, nil
}
