package backupcmd

import (
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/fsckreport"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
)

// describeStackRestore returns the text output of `spillway restore --stack`.
func describeStackRestore(r *restore.Result) string {
	var b strings.Builder
	switch {
	case len(r.Steps) > 0:
		b.WriteString("nothing was changed; without --dry-run, this would:\n  - " + strings.Join(r.Steps, "\n  - ") + "\n")
		writeCommand(&b, "to restore exactly this state", r.Commands.Resume)
	case r.State == restore.StateCancelled:
		fmt.Fprintf(&b, "cancelled the restore; stack %s uses table %s, which deletes objects again\n", r.Stack, r.OldTable)
		writeCommand(&b, "to delete table "+r.NewTable+", if it was created", r.Commands.DeleteUnusedTable)
	case r.State == restore.StateUnfinished:
		writeUnfinished(&b, r)
	default:
		writeFinished(&b, r)
	}
	return b.String()
}

func writeUnfinished(b *strings.Builder, r *restore.Result) {
	writeFindings(b, r)
	if r.Commands.Cancel != "" {
		fmt.Fprintf(b, "the restore is unfinished: stack %s still uses table %s, unless CloudFormation is switching it\n", r.Stack, r.OldTable)
	} else {
		fmt.Fprintf(b, "the restore is unfinished, but stack %s uses table %s already\n", r.Stack, r.NewTable)
	}
	b.WriteString("deletions may be suspended until it ends, so the bucket grows\n")
	writeCommand(b, "to switch the stack, run in your checkout", r.Commands.Switch)
	writeCommand(b, "to resume", r.Commands.Resume)
	writeCommand(b, "to give up", r.Commands.Cancel)
}

func writeFinished(b *strings.Builder, r *restore.Result) {
	fmt.Fprintf(b, "stack %s uses table %s", r.Stack, r.NewTable)
	if !r.Time.IsZero() {
		b.WriteString(", restored as of " + restore.FormatTime(r.Time))
	}
	fmt.Fprintf(b, "\nundeleted %s\n%s", render.Plural(uint64(r.Undeleted), "object"), describeRenewal(r.NewSegments))
	for _, line := range r.Declarations {
		b.WriteString("declarations: " + render.Printable(line) + "\n")
	}
	b.WriteString("\n" + describeLosses(r) + "\n")
	if len(r.Findings) > 0 {
		writeFindings(b, r)
		writeCommand(b, "to list them again, or with --repair to repair them", "spillway fsck --aws --table "+r.NewTable+" --bucket "+r.Bucket)
	}
	if n := len(r.StaleFiles); n > 0 {
		fmt.Fprintf(b, "warning: only the old table has written %s, whose messages are lost or will be exported again; "+
			"-o json lists them, so that you can move them away\n", render.Plural(uint64(n), "Parquet file"))
	}
	if len(r.Servers) > 0 {
		fmt.Fprintf(b, "warning: these servers still use the old table, so what they accept is lost; restart them with --table %s: %s\n",
			r.NewTable, render.Printable(strings.Join(r.Servers, ", ")))
	}
	until := "at any time"
	if !r.GoBackUntil.IsZero() {
		until = "until " + restore.FormatTime(r.GoBackUntil)
	}
	writeCommand(b, "to go back to the old table, "+until, r.Commands.GoBack)
	writeCommand(b, fmt.Sprintf("the old table costs about $%.2f a month (%s); to delete it", r.OldTableCost, cost.Region), r.Commands.DeleteUnusedTable)
}

func describeLosses(r *restore.Result) string {
	switch {
	case r.OldTableDeleted:
		return "table " + r.OldTable + " no longer exists, so it is not known what was lost\n"
	case len(r.Topics) == 0:
		return "the tables have the same topics, subscriptions and messages\n"
	}
	table := render.NewTable("TOPIC", "SUBSCRIPTION", "CHANGE", "LOST", "EXPIRED", "DELIVERED AGAIN")
	for _, topic := range r.Topics {
		table.Add(topic.Topic, "", topic.Change, topic.Lost, topic.Expired, "")
		for _, sub := range topic.Subscriptions {
			table.Add(topic.Topic, sub.Subscription, sub.Change, "", "", sub.Redelivered)
		}
	}
	return table.String()
}

// writeFindings prints the findings as fsck does.
func writeFindings(b *strings.Builder, r *restore.Result) {
	out := fsckreport.NewPrinter(&app.Config{}, b)
	for _, finding := range r.Findings {
		_ = out.Found(finding) // a Builder does not fail
	}
	b.WriteString(out.LastAdvice())
	if r.MoreFindings > 0 {
		fmt.Fprintf(b, "and %s\n", render.Plural(uint64(r.MoreFindings), "more finding"))
	}
}

func writeCommand(b *strings.Builder, purpose, command string) {
	if command != "" {
		b.WriteString(purpose + ":\n  " + command + "\n")
	}
}
