package cli

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// afterRename describes the links, schedules, triggers and dead-letter settings that are suspended because the topic's
// new name is outside the prefixes of the token that set them.
func (s *connection) afterRename(ctx context.Context, t *client.Topic) []string {
	ctx, cancel := context.WithTimeout(ctx, s.timeout/4)
	defer cancel()
	c, d := s.client, &dependents{topic: t.Name}
	var links, settings []string
	for _, name := range t.Links {
		link, err := c.GetLink(ctx, name)
		if d.recordError(err); err == nil && link.Suspended {
			links = append(links, name)
		}
	}
	schedules := namesIn(d, c.ListSchedules(ctx, t.Name), func(s *client.Schedule) string { return nameIf(s.Suspended, s.Name) })
	triggers := namesIn(d, c.ListTriggers(ctx, t.Name), func(t *client.Trigger) string { return nameIf(t.Suspended, t.Subscription) })
	own := namesIn(d, c.ListSubscriptions(ctx, t.Name), func(s *client.Subscription) string {
		return nameIf(optional(s.Config.DeadLetterTopic) != "", t.Name+"/"+s.Name)
	})
	sources := namesIn(d, c.ListDeadLetterSources(ctx, t.Name), func(s *client.DeadLetterSource) string { return s.Topic + "/" + s.Subscription })
	for _, path := range append(named(own), sources...) {
		topic, name, _ := strings.Cut(path, "/")
		sub, err := c.GetSubscription(ctx, topic, name)
		if d.recordError(err); err == nil && sub.Status.DeadLetterBlocked == wire.DeadLetterSuspended {
			settings = append(settings, path)
		}
	}
	const why = " are suspended until you set them again, as they were set by a token whose prefixes do not cover the name"
	return d.describe(
		consequence{links, "these links" + why},
		consequence{named(schedules), "these schedules" + why},
		consequence{named(triggers), "the triggers of these subscriptions" + why},
		consequence{settings, "the dead-letter topics of these subscriptions" + why},
	)
}

func nameIf(wanted bool, name string) string {
	if !wanted {
		return ""
	}
	return name
}

// named removes the empty results of nameIf.
func named(names []string) []string { return except(names, []string{""}) }
