package statuscmd

import (
	"context"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// This file points out delayed messages. They belong to the topic until they are due, so no subscription counts them.

func seeDelayed(topic string) string { return "; see: " + render.CommandOn("delayed list", topic, "") }

// delayedRows returns the row that precedes the counts of a topic's subscriptions, if the topic has delayed messages.
func delayedRows(t *client.Topic) [][2]any {
	if t.Messages.Delayed == 0 {
		return nil
	}
	count := render.AtLeast(render.MessageCount(t.Messages.Delayed), t.Messages.DelayedMore)
	return [][2]any{{"delayed", count + ", not counted below" + seeDelayed(t.Name)}}
}

// notifyOfDelayedInTopic explains a subscription that looks empty. It ignores errors, because the token may not allow
// reading the topic.
func notifyOfDelayedInTopic(ctx context.Context, env *app.Env, s *app.Connection, sub *client.Subscription) {
	if st := sub.Status; s.JSON || st == nil || st.Ready+st.InFlight+st.Delayed > 0 {
		return
	}
	if t, err := s.Client.GetTopic(ctx, sub.Topic); err == nil && t.Messages.Delayed > 0 {
		count := render.AtLeast(render.Plural(t.Messages.Delayed, "delayed message"), t.Messages.DelayedMore)
		env.Notify("topic %s also has %s%s", t.Name, count, seeDelayed(t.Name))
	}
}

// notifyOfDelayedInOverview sums the delayed messages of the listed topics, and names the topic that has the most.
func notifyOfDelayedInOverview(env *app.Env, rows []wire.OverviewRow) {
	byTopic := map[string]uint64{}
	var total uint64
	var largest string
	var more bool
	for i := range rows {
		row := &rows[i]
		if row.TopicDelayed == 0 || byTopic[row.Topic] > 0 {
			continue
		}
		byTopic[row.Topic] = row.TopicDelayed
		total += row.TopicDelayed
		more = more || row.TopicDelayedMore
		if row.TopicDelayed > byTopic[largest] {
			largest = row.Topic
		}
	}
	if total > 0 {
		count := render.AtLeast(render.Plural(total, "delayed message"), more)
		env.Notify("the counts omit %s in %s%s", count, render.Plural(uint64(len(byTopic)), "topic"), seeDelayed(largest))
	}
}
