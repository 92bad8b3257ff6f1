package topiccmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func printTopic(s *app.Connection, t *client.Topic) error {
	return s.Print(t, describeTopic(t).all)
}

// TopicSummary returns the rows that `status` prints about a topic. The last one names the command that prints the rest.
func TopicSummary(t *client.Topic) [][2]any {
	return append(describeTopic(t).summary, [2]any{"all settings", render.CommandOn("topic show", t.Name, "")})
}

func describeTopic(t *client.Topic) *description {
	m, config := t.Messages, t.Config
	delays := client.DelaysIgnored
	if config.DelaysCount() {
		delays = client.DelaysAllowed
	}
	d := &description{}
	d.add([2]any{"topic", t.Name})
	d.addDetail("id", t.ID)
	d.addSetting("state", t.State, wire.TopicOpen)
	d.addDetail("created", t.CreatedAt)
	d.addDetail("modified", t.ModifiedAt)
	segments := fmt.Sprintf("%d open, %d sealed", t.Segments.Open, t.Segments.Sealed)
	if t.Segments.Hot > 0 {
		d.add([2]any{"segments", fmt.Sprintf("%s, %d hot (see `spillway segments`)", segments, t.Segments.Hot)})
	} else {
		d.addDetail("segments", segments)
	}
	delayed := render.AtLeast(units.Group(m.Delayed), m.DelayedMore)
	d.add([2]any{"messages", fmt.Sprintf("%s stored, %s delayed, %s", units.Group(m.Stored), delayed, units.FormatBytes(float64(m.Bytes)))})
	d.addDetail("scaling", policyText(t.Scaling))
	d.addDetail("delays", delays)
	d.addSetting("default delay", render.Seconds(config.DefaultDelay), "")
	d.addDetail("max delay", render.Seconds(config.MaxDelay))
	d.addSetting("default ttl", render.Seconds(config.DefaultTTL), "")
	d.addSetting("dedup window", render.Seconds(config.DedupWindow), "")
	d.addDetail("max message bytes", render.Optional(config.MaxMessageBytes))
	d.addSetting("partition key", render.Optional(config.PartitionKey), "")
	d.add([2]any{"retention", retentionText(t)})
	d.addSetting("files", filesText(t), client.FilesNone)
	d.addSetting("compaction", compactionText(config), client.CompactionNone)
	if config.MaxBacklogBytes != nil {
		d.add([2]any{"backlog", backlogText(t)})
	}
	if t.SNSTopic {
		d.add([2]any{"kind", "SNS topic"})
	}
	if t.Paused {
		d.add([2]any{"paused", "until: spillway resume " + t.Name})
	}
	for _, row := range [][2]string{{"oldest", t.OldestAt.String()}, {"newest", t.NewestAt.String()}, {"start", app.CutText(t.Start)}} {
		if row[1] != "" {
			d.addDetail(row[0], row[1])
		}
	}
	d.add(streamRows(t)...)
	if len(t.HeldBy) > 0 {
		d.addDetail("old data held by", holdsText(t))
	}
	d.add(lostRows(t)...)
	for _, dropped := range t.Dropped {
		by := strings.Replace(dropped.Reason, "truncated", "truncation", 1)
		d.add([2]any{"dropped by " + by, fmt.Sprintf("%s messages, %s, last %s",
			units.Group(dropped.Messages), units.FormatBytes(float64(dropped.Bytes)), dropped.LastAt)})
	}
	for _, name := range slices.Sorted(maps.Keys(config.Attributes)) {
		d.addDetail("attribute "+name, config.Attributes[name])
	}
	return d
}

// backlogText compares the backlog of a topic with its limit, which must be set.
func backlogText(t *client.Topic) string {
	text := units.FormatBytes(float64(t.BacklogBytes)) + " of at most " + units.FormatBytes(float64(*t.Config.MaxBacklogBytes))
	if AtBacklogLimit(t) {
		text += "; sends are refused (backlog_full)"
	}
	return text
}

// AtBacklogLimit reports whether an open topic has reached its backlog limit.
func AtBacklogLimit(t *client.Topic) bool {
	return t.State == wire.TopicOpen && t.Config.MaxBacklogBytes != nil && t.BacklogBytes >= uint64(*t.Config.MaxBacklogBytes)
}

// filesText describes a topic's files setting, with the files' location in the object store.
func filesText(t *client.Topic) string {
	if text := render.Optional(t.Config.Files); text != client.FilesParquet {
		return text
	}
	return fmt.Sprintf("%s, in files/%s/", client.FilesParquet, t.ID)
}

// policyText describes the effective scaling policy of a topic.
func policyText(p client.Policy) string {
	return fmt.Sprintf("%d to %d segments, each for %s messages/s or %s/s",
		p.MinSegments, p.MaxSegments, units.Group(p.TargetMessagesPerSecond), units.FormatBytes(float64(p.TargetBytesPerSecond)))
}

// retentionText describes a topic's retention limits.
func retentionText(t *client.Topic) string {
	var limits []string
	if r := t.Config.Retention; r != nil {
		if r.Age != nil && *r.Age > 0 {
			limits = append(limits, units.FormatPeriod(r.Age))
		}
		if r.Bytes != nil && *r.Bytes > 0 {
			limits = append(limits, units.FormatBytes(float64(*r.Bytes)))
		}
		if r.Consumed != nil && *r.Consumed > 0 {
			limits = append(limits, units.FormatPeriod(r.Consumed)+" once consumed")
		}
	}
	text := cmp.Or(strings.Join(limits, ", "), amount.Forever)
	switch {
	case !t.Unbounded || t.Messages.Stored == 0 || t.State == client.TopicSealed:
	case len(limits) > 0:
		text += "; there is no subscription, so it grows without bound"
	default:
		text += "; it grows without bound unless you limit it, as with: spillway topic update " + t.Name + " --retention-age 30d"
	}
	return text
}

func compactionText(c client.TopicConfig) string {
	text := render.Optional(c.Compaction)
	if text == client.CompactionLatestPerKey {
		text += ", tombstones readable for " + units.FormatPeriod(c.TombstoneGrace)
		if c.CompactUnread != nil && *c.CompactUnread {
			text += ", also of unread messages"
		}
	}
	return text
}

// streamRows returns the status rows that only some topics have.
func streamRows(t *client.Topic) (rows [][2]any) {
	add := func(name, value string) {
		if value != "" {
			rows = append(rows, [2]any{name, value})
		}
	}
	if t.Link != nil {
		add("through link", t.Link.Name)
	}
	add("links", strings.Join(t.Links, ", "))
	if f := t.Fork; f != nil {
		parent := f.Parent
		if f.ParentDeleted {
			parent += " (deleted)"
		}
		add("fork of", parent)
		add("forked at", app.CutText(f.Cut))
	}
	add("forks", strings.Join(t.Forks, ", "))
	if t.Fence != nil {
		add("fence", fenceText(t.Fence))
	}
	return rows
}

func holdsText(t *client.Topic) string {
	holds := make([]string, len(t.HeldBy))
	for i, h := range t.HeldBy {
		holds[i] = strings.TrimSpace(strings.ReplaceAll(h.Reason, "_", " ") + " " + h.Name)
	}
	return strings.Join(holds, ", ")
}

func fenceText(f *client.Fence) string {
	if f.Active {
		return fmt.Sprintf("exclusive writer, epoch %d", f.Epoch)
	}
	return fmt.Sprintf("lifted, epoch %d", f.Epoch)
}

// entryNote returns the NOTE column of a topic listing. It is empty for an ordinary open topic.
func entryNote(t *client.TopicEntry) string {
	if t.Link != nil {
		return "link to " + t.Link.Target
	}
	var marks []string
	if t.State == client.TopicSealed {
		marks = append(marks, "sealed")
	}
	if t.Forked {
		marks = append(marks, "fork")
	}
	return strings.Join(marks, " ")
}

// lostRows returns the status rows for messages that a raised retention age has not saved yet, or cannot save.
func lostRows(t *client.Topic) (rows [][2]any) {
	if t.MovingPayloads {
		rows = append(rows, [2]any{"moving", "the compactor is moving small messages that would expire by the former retention age"})
	}
	if t.Lost == nil {
		return rows
	}
	count := units.Group(t.Lost.Messages)
	if t.Lost.More {
		count = "at least " + count
	}
	rows = append(rows,
		[2]any{"lost", fmt.Sprintf("%s messages, %s, expired by a former retention age", count, units.FormatBytes(float64(t.Lost.Bytes)))})
	for _, r := range t.Lost.Ranges {
		rows = append(rows, [2]any{"lost range", fmt.Sprintf("%s messages from %s to %s", units.Group(r.Messages), r.First, r.Last)})
	}
	return rows
}
