package topics

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// WithCurrentNames returns the subscription with the current names and IDs of the topics that it refers to.
func (s *Service) WithCurrentNames(ctx context.Context, m *catalog.Map, sub *record.Subscription) (*record.Subscription, error) {
	current := sub
	for _, role := range record.ReferenceRoles() {
		if sub.Reference(role).Name == "" {
			continue
		}
		target, err := s.catalog.OpenReference(ctx, m, sub, role)
		if queue.Is(err, queue.KindNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		current = current.Bind(role, target.ID(), target.Name)
	}
	return current, nil
}

// resolveReference resolves the topic that a subscription names in a role, following a link, and stores its name and ID in
// sub. It rejects a topic that does not exist, is sealed or is the subscription's own. It returns nil if the
// subscription names no topic.
func (s *Service) resolveReference(ctx context.Context, sub *record.Subscription, role record.ReferenceRole) (*catalog.Map, error) {
	name := sub.Reference(role).Name
	if name == "" {
		sub.SetReference(record.TopicReference{Role: role})
		return nil, nil
	}
	target, err := s.catalog.Reload(ctx, name)
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil, queue.Invalid(role.Setting(), nil, "there is no topic %q; create it first", name)
	case err != nil:
		return nil, err
	case target.ID() == sub.Topic:
		return nil, queue.Invalid(role.Setting(), nil, "must not be the subscription's own topic")
	case target.Topic.State == record.TopicSealed:
		return nil, queue.Invalid(role.Setting(), nil, "the topic %q is sealed, and accepts no messages", catalog.CallerOf(ctx).Visible.Redact(target.Name))
	}
	*sub = *sub.Bind(role, target.ID(), target.Name)
	return target, nil
}

// setReference binds a reference of a subscription of source that is about to be stored, and records the caller's scope.
func (s *Service) setReference(ctx context.Context, source *catalog.Map, sub *record.Subscription, role record.ReferenceRole) error {
	scope, before := SendingScopeOf(ctx), sub.Reference(role)
	target, err := s.resolveReference(ctx, sub, role)
	if err != nil || target == nil || target.ID() == before.ID && !scope.TakesOver(before.Scope, source.Name, target.Name) {
		return err
	}
	sub.SetReference(record.TopicReference{Role: role, ID: target.ID(), Name: target.Name, Scope: scope})
	what := "a " + string(role)
	return cmp.Or(CheckScope(ctx, what, source), CheckDestination(ctx, what, target))
}

// WithResultDestinations returns the context in which to set the reference with a role; see NewSubscription.ResultDestinations.
func WithResultDestinations(ctx context.Context, role record.ReferenceRole, destinations record.Scope) context.Context {
	if destinations == "" || role == record.RoleDeadLetter {
		return ctx
	}
	caller := catalog.CallerOf(ctx)
	caller.Destinations = destinations
	return catalog.WithCaller(ctx, caller)
}

// updateReferences sets the references that a patch names. sub has the patched config, and the current names of its topics.
func (s *Service) updateReferences(
	ctx context.Context, m *catalog.Map, sub *record.Subscription, patch *wire.SubscriptionConfig, destinations record.Scope,
) error {
	if patch.DeadLetterTopic != nil {
		if err := s.setReference(ctx, m, sub, record.RoleDeadLetter); err != nil {
			return err
		}
	}
	ctx = WithResultDestinations(ctx, record.RoleResult, destinations)
	if patch.ResultTopic != nil {
		if err := s.setReference(ctx, m, sub, record.RoleResult); err != nil {
			return err
		}
	}
	if patch.CompletionTopic == nil {
		return nil
	}
	return s.repeatCompletionTopic(ctx, m, sub, *patch.CompletionTopic)
}

// repeatCompletionTopic rejects a name that does not lead to the subscription's completion topic. A caller that repeats the
// topic can take the setting over, which resumes it if it is suspended.
func (s *Service) repeatCompletionTopic(ctx context.Context, m *catalog.Map, sub *record.Subscription, name string) error {
	fixed := queue.Invalid("completion_topic", nil, "cannot be changed, because the totals count from the start; create another subscription")
	if name == "" || sub.CompletionTopic == "" {
		if name != sub.CompletionTopic {
			return fixed
		}
		return nil
	}
	if err := queue.ValidateTopicName("completion_topic", name); err != nil {
		return err
	}
	bound, err := s.catalog.ReloadReference(ctx, sub, record.RoleCompletion)
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return err
	}
	named, err := s.catalog.Reload(ctx, name)
	switch {
	case err != nil && !queue.Is(err, queue.KindNotFound):
		return err
	case err == nil && bound != nil && named.ID() == bound.ID():
		if named.Topic.State == record.TopicSealed { // it must not keep the other settings from being changed
			return nil
		}
		sub.CompletionTopic = name
		return s.setReference(ctx, m, sub, record.RoleCompletion)
	case name == sub.CompletionTopic: // the topic was deleted, or the setting is suspended and has a former name
		return nil
	}
	return fixed
}
