package diagnose

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxNamedTriggers bounds ExternalTriggers.First, and maxSearchedNames the topics and links that one search reads.
	maxNamedTriggers = 10
	maxSearchedNames = 1000
)

// ExternalTriggers are the triggers that call something outside the deployment, and are not paused.
type ExternalTriggers struct {
	// First has the first few of Count triggers, ordered by name.
	First []ExternalTrigger
	Count int
	// Incomplete means that some topics were not read, because there are too many or a read failed.
	Incomplete bool
}

// ExternalTrigger names a trigger. It has only the kind of the target, because every part of a URL can be a secret.
type ExternalTrigger struct{ Topic, Subscription, Kind string }

// ExternalTriggers searches the topics of a scope, with about one read for each. Neither the cost nor the result depends on the
// other topics.
func (s *Service) ExternalTriggers(ctx context.Context, scope record.Scope) (found ExternalTriggers) {
	searched := 0
	for _, pattern := range scope.Patterns() {
		for cursor, more := "", true; more; more = cursor != "" {
			if searched >= maxSearchedNames {
				found.Incomplete = true
				return found
			}
			names, next, err := s.Topics.ListMatching(ctx, pattern, cursor, min(queue.MaxPageSize, maxSearchedNames-searched))
			if err != nil {
				found.Incomplete = true
				return found
			}
			s.addExternalTriggers(ctx, names, &found)
			cursor, searched = next, searched+len(names)
		}
	}
	return found
}

func (s *Service) addExternalTriggers(ctx context.Context, names []*record.Name, found *ExternalTriggers) {
	maps, errs := make([]*catalog.Map, len(names)), make([]error, len(names))
	parallel.For(len(names), func(i int) {
		if name := names[i]; !name.IsLink() {
			maps[i], errs[i] = s.Catalog.OpenID(ctx, name.Name, name.Topic)
		}
	})
	for i, m := range maps {
		switch err := errs[i]; {
		case names[i].IsLink(), queue.Is(err, queue.KindNotFound):
		case err != nil:
			found.Incomplete = true
		default:
			found.add(names[i].Name, m)
		}
	}
}

// add takes the name under which the topic was listed, because it may since have been renamed out of the caller's scope.
func (t *ExternalTriggers) add(topic string, m *catalog.Map) {
	for _, sub := range m.Triggered() {
		kind := trigger.ExternalTarget(m, sub)
		if kind == "" {
			continue
		}
		t.Count++
		if len(t.First) < maxNamedTriggers {
			t.First = append(t.First, ExternalTrigger{topic, sub.Name, kind})
		}
	}
}
