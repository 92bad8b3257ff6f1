package topics

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// checkTimeout ends CheckSettings well before clients and API Gateway stop waiting.
	checkTimeout = 15 * time.Second
	// checkPageSize is small, because the timeout is tested only between pages.
	checkPageSize = 200
	maxExamples   = 10
)

// HasDefaults reports whether new topics get a retention and a backlog limit.
func (s *Service) HasDefaults() (retention, backlogLimit bool) {
	return s.retention != Retention{}, s.maxBacklog > 0
}

// missingSettings describes one topic. It replaces the Map, so that a check of many topics needs little memory.
type missingSettings struct {
	name                    string
	id                      queue.TopicID
	exists, unreadable      bool
	retention, backlogLimit bool
	// subscriptions have no dead-letter topic, and deadLetterTopics are those of the others.
	subscriptions    []string
	deadLetterTopics []queue.TopicID
}

// CheckSettings finds the topics and subscriptions in a scope that lack a setting of the production checklist. It costs
// one query for each topic.
func (s *Service) CheckSettings(ctx context.Context, scope record.Scope) (wire.TopicCheck, error) {
	deadline := s.clock().Add(checkTimeout)
	var all []missingSettings
	for _, pattern := range scope.Patterns() {
		for cursor, more := "", true; more; more = cursor != "" {
			if s.clock().After(deadline) {
				return summarizeSettings(all, scope, true), nil
			}
			names, next, err := s.ListMatching(ctx, pattern, cursor, checkPageSize)
			if err != nil {
				return wire.TopicCheck{}, err
			}
			page, err := s.readMissingSettings(ctx, slices.DeleteFunc(names, (*record.Name).IsLink))
			if err != nil {
				return wire.TopicCheck{}, err
			}
			all, cursor = append(all, page...), next
		}
	}
	return summarizeSettings(all, scope, false), nil
}

// readMissingSettings bypasses the cache, from which idle topics would evict the busy ones.
func (s *Service) readMissingSettings(ctx context.Context, names []*record.Name) ([]missingSettings, error) {
	page := make([]missingSettings, len(names))
	err := forEach(ctx, maxConcurrency, names, func(ctx context.Context, i int, name *record.Name) error {
		m, err := s.catalog.OpenUnchecked(ctx, name.Name, name.Topic)
		switch {
		case queue.Is(err, queue.KindCorrupt):
			page[i] = missingSettings{exists: true, unreadable: true}
		case err != nil:
			return err
		case m.Topic != nil && m.Topic.State != record.TopicDeleting && m.Name == name.Name: // a new name may be out of scope
			page[i] = missingSettingsOf(m)
		}
		return nil
	})
	return slices.DeleteFunc(page, func(t missingSettings) bool { return !t.exists }), err
}

func missingSettingsOf(m *catalog.Map) missingSettings {
	c, grows := m.Topic.Config, m.Topic.State != record.TopicSealed
	dropsPublished := c.SNS != nil && c.Retention.Consumed > 0 // even without a subscription
	part := m.Topic.JobQueueMark().Part
	keepsByDesign := part == record.PartDeadLetters || part == record.PartAnnouncements
	t := missingSettings{
		name: m.Name, id: m.ID(), exists: true, unreadable: len(m.DamagedSubscriptions) > 0,
		retention:    grows && m.Unbounded() && !dropsPublished && !keepsByDesign,
		backlogLimit: grows && c.MaxBacklogBytes <= 0 && c.Retention.Bytes == 0 && !keepsByDesign && part != record.PartResults,
	}
	for _, name := range slices.Sorted(maps.Keys(m.Subscriptions)) {
		switch sub := m.Subscriptions[name]; {
		case sub.DeadLetterTopic != "":
			t.deadLetterTopics = append(t.deadLetterTopics, sub.DeadLetterID)
		case sub.Trigger == nil || sub.Trigger.SNS.Protocol == "": // an SNS subscriber has its own delivery policy
			t.subscriptions = append(t.subscriptions, name)
		}
	}
	return t
}

func summarizeSettings(all []missingSettings, scope record.Scope, timedOut bool) wire.TopicCheck {
	takesDeadLetters := make(map[queue.TopicID]bool)
	for _, t := range all {
		for _, id := range t.deadLetterTopics {
			takesDeadLetters[id] = true
		}
	}
	add := func(to *wire.MissingSetting, name string) {
		to.Count++
		if len(to.Examples) < maxExamples {
			to.Examples = append(to.Examples, name)
		}
	}
	out := wire.TopicCheck{Checked: len(all), Scoped: scope != "", TimedOut: timedOut}
	for _, t := range all {
		if t.unreadable {
			out.Unreadable++
		}
		if t.retention {
			add(&out.NoRetention, t.name)
		}
		// Dead letters ignore the backlog limit, and a chain of dead-letter topics has to end somewhere.
		if takesDeadLetters[t.id] {
			continue
		}
		if t.backlogLimit {
			add(&out.NoBacklogLimit, t.name)
		}
		for _, name := range t.subscriptions {
			add(&out.NoDeadLetterTopic, t.name+"/"+name)
		}
	}
	return out
}
