package backupcmd

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// describeTopicRestore returns the text output of `spillway restore --topic`. topic is the name in the copy.
func describeTopicRestore(topic string, result *topicResult) string {
	var b strings.Builder
	r, table := result.Report, result.Copy
	if r == nil {
		fmt.Fprintf(&b, "nothing was changed; without --dry-run, this would restore the table into table %s, and copy topic %s from there\n"+
			"only that copy can show whether the topic existed, and it costs about $%.2f a month (%s) until you delete it\n",
			table.Table, topic, table.Cost, cost.Region)
		writeCommand(&b, "to restore exactly this state", result.Command)
		return b.String()
	}
	verb := "restored"
	if result.DryRun && !r.Repeated {
		verb = "nothing was changed; without --dry-run, this would restore"
	} else if r.Repeated {
		verb = "an earlier command has restored"
	}
	at := restore.FormatTime(r.At.Millis().Time())
	state := "as of " + at
	if table == nil { // a database does not know when it was dumped
		state = "from the copy (last message or change of settings at " + at + ")"
	}
	fmt.Fprintf(&b, "%s topic %s %s: %s and %s, %s", verb, r.Name, state,
		render.MessageCount(r.Stored), render.Plural(r.Delayed, "delayed message"), units.FormatBytes(float64(r.Bytes)))
	if r.Lost > 0 {
		b.WriteString("; " + render.MessageCount(r.Lost) + " cannot be restored")
	}
	b.WriteString("\n")
	writeRestoredSubscriptions(&b, r)
	b.WriteString("\n")
	for _, notice := range result.Notices {
		b.WriteString("- " + notice + "\n")
	}
	if table != nil {
		b.WriteString("\n")
		writeCommand(&b, "to restore another topic from table "+table.Table, table.Restore+" --topic TOPIC")
		writeCommand(&b, copyCost(table), table.Delete)
	}
	return b.String()
}

func copyCost(table *restore.TableCopy) string {
	return fmt.Sprintf("that table costs about $%.2f a month (%s); to delete it", table.Cost, cost.Region)
}

func writeRestoredSubscriptions(b *strings.Builder, r *topicrestore.Report) {
	if len(r.Subscriptions) == 0 {
		return
	}
	b.WriteString("\nits subscriptions return paused; each will deliver what it had not finished then, even if that was handled later")
	if r.Delayed > 0 {
		b.WriteString(",\nand also the delayed messages, at once if they have become due")
	}
	table := render.NewTable("SUBSCRIPTION", "WILL DELIVER", "WERE IN FLIGHT", "NOTE", "TO RESUME")
	for _, sub := range r.Subscriptions {
		count := strconv.FormatUint(sub.Unfinished, 10)
		if sub.Unfinished > 0 && (sub.UpperBound || r.Expired > 0) {
			count = "at most " + count
		}
		var notes []string
		if sub.Trigger {
			notes = append(notes, "has a trigger")
		}
		if sub.WasPaused {
			notes = append(notes, "was paused")
		}
		table.Add(sub.Name, count, sub.InFlight, strings.Join(notes, ", "), render.CommandOn("subscription resume", r.Name, sub.Name))
	}
	b.WriteString(":\n" + table.String())
}

// topicNotices says how a restored topic differs from the original, which had the name topic.
func topicNotices(topic string, r *topicrestore.Report) (notices []string) {
	add := func(applies bool, format string, args ...any) {
		if applies {
			notices = append(notices, fmt.Sprintf(format, args...))
		}
	}
	list := func(names []string) string { return strings.Join(names, ", ") }
	update, kept := render.CommandOn("topic update", r.Name, ""), r.Config.Retention
	add(r.Lost > 0, "%s cannot be restored: %s", render.MessageCount(r.Lost), cmp.Or(r.LostCause, "the data is missing or damaged"))
	add(r.Expired > 0, "at least %s passed the time to live since then, and will not be delivered", render.MessageCount(r.Expired))
	add(r.Lifted.Age > 0, "retention.age is off, because it would drop restored messages; once they are handled, run: %s --retention-age %s",
		update, amount.Text(r.Lifted.Age))
	add(r.Lifted.Age == 0 && kept.Age > 0 && r.Oldest != 0, "retention.age begins to drop the restored messages at %s, even while they are paused",
		restore.FormatTime(r.Oldest.Add(kept.Age).Time()))
	add(r.Lifted.Bytes > 0, "retention.bytes is off, because it would drop restored messages; once they are handled, run: %s --retention-bytes %s",
		update, amount.SizeText(r.Lifted.Bytes))
	add(r.Lifted.Bytes == 0 && kept.Bytes > 0, "retention.bytes drops the restored messages if new ones take the topic beyond %s", amount.SizeText(kept.Bytes))
	add(r.Config.MaxBacklogBytes > 0, "sends are refused while the backlog, with the restored messages, is at its limit of %s",
		amount.SizeText(r.Config.MaxBacklogBytes))
	add(r.Paused, "the topic itself was paused, and still is; to resume it, run: %s", render.CommandOn("topic resume", r.Name, ""))
	add(r.Fenced, "the topic is fenced, but its token could not be restored; set it again with: %s", render.CommandOn("topic fence", r.Name, "TOKEN"))
	add(len(r.Schedules) > 0 && len(r.Subscriptions) > 0, "its schedules skip their occurrences until a subscription is resumed: %s", list(r.Schedules))
	add(len(r.Schedules) > 0 && len(r.Subscriptions) == 0, "its schedules run again, each from its latest occurrence: %s", list(r.Schedules))
	add(len(r.ReaderGroups) > 0, "its reader groups cannot be paused, and continue at their checkpoints when a member joins: %s", list(r.ReaderGroups))
	add(len(r.DamagedSubscriptions) > 0, "these subscriptions were damaged, and are not restored: %s", list(r.DamagedSubscriptions))
	for _, sub := range r.Subscriptions {
		add(len(sub.MissingTopics) > 0, "subscription %s sends messages to topics that do not exist; restore or create them: %s",
			sub.Name, list(sub.MissingTopics))
	}
	add(len(r.MissingLinks) > 0, "these links no longer lead to it: %s", list(r.MissingLinks))
	add(r.Name == topic, "links, forwards and dead-letter settings that still name %s reach it again", topic)
	add(r.Name != topic, "producers, forwards and dead-letter settings that name %s do not reach it", topic)
	add(r.Config.SNS != nil && !strings.HasSuffix(r.Name, record.SNSSuffix), "the SNS API does not serve it, because its name does not end in %s", record.SNSSuffix)
	add(isFIFOName(topic) && !isFIFOName(r.Name), "it keeps its FIFO settings, but its name lacks .fifo, by which AWS clients and tools recognize a FIFO queue or topic")
	add(r.Config.Files != "", "its Parquet files are written again, under its new topic ID")
	add(true, "stored messages have new IDs, also in SQS, so earlier IDs and receipts are not valid, and a consumer cannot recognize a repeat by its ID")
	add(r.Config.DedupWindow > 0, "only the dedup IDs of delayed messages are restored, so a repeated send of another message is stored again")
	return notices
}

func isFIFOName(topic string) bool {
	return strings.HasSuffix(strings.TrimSuffix(topic, record.SNSSuffix), ".fifo")
}
