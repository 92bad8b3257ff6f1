package provider

import (
	"context"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const sqsRetention = "MessageRetentionPeriod"

func isRetention(key string) bool { return strings.HasPrefix(key, "retention-") || key == sqsRetention }

// othersDeclareRetention reports whether a resource other than the creator declares a retention.
func (c claim) othersDeclareRetention() bool {
	for who, keys := range c.Declarers {
		if who != c.Creator && slices.ContainsFunc(keys, isRetention) {
			return true
		}
	}
	return false
}

// restoreRetention ends the shorter retention that the resource has given to a topic or queue that existed before. Otherwise
// that topic would keep dropping messages after a rollback.
func (p *Provider) restoreRetention(ctx context.Context, who owner, c claim) error {
	if c.RetentionBefore == nil {
		return nil
	}
	m, err := p.host.System.Catalog.Reload(ctx, c.Topic())
	switch {
	case queue.Is(err, queue.KindNotFound):
		return nil
	case err != nil:
		return err
	case c.TopicID != "" && c.TopicID != m.ID():
		return nil
	}
	var patch client.Retention
	before, now := *c.RetentionBefore, m.Topic.Config.Retention
	for _, key := range c.ownSettings(who) {
		switch {
		case key == sqsRetention && keepsMore(before.Age, now.Age): // the attribute sets both
			patch.Age, patch.Consumed = new(before.Age.Seconds()), new(before.Consumed.Seconds())
		case key == "retention-age" && keepsMore(before.Age, now.Age):
			patch.Age = new(before.Age.Seconds())
		case key == "retention-bytes" && keepsMore(before.Bytes, now.Bytes):
			patch.Bytes = &before.Bytes
		case key == "retention-consumed" && keepsMore(before.Consumed, now.Consumed):
			patch.Consumed = new(before.Consumed.Seconds())
		}
	}
	// retention-consumed must be below retention-age. If someone has lowered the age since, remove the limit instead.
	if patch.Consumed != nil && patch.Age == nil && !keepsMore(now.Age, before.Consumed) {
		patch.Consumed = new(0.0)
	}
	if patch != (client.Retention{}) {
		_, err = p.client.UpdateTopic(ctx, c.Topic(), client.TopicPatch{Retention: &patch})
	}
	return err
}

// keepsMore compares two limits of retention, where 0 means none.
func keepsMore[T ~int64](a, b T) bool { return b != 0 && (a == 0 || a > b) }
