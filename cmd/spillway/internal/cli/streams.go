package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// notify prints a notice on standard error.
func (a *app) notify(format string, args ...any) {
	_, _ = fmt.Fprintf(a.Stderr, "spillway: "+format+"\n", args...)
}

// notifyOnSuccess prints a notice if err is nil, and returns err. It is for changes that have no result to print.
func (a *app) notifyOnSuccess(err error, format string, args ...any) error {
	if err == nil {
		a.notify(format, args...)
	}
	return err
}

// printLine prints the result of a change: v as JSON, or one formatted line.
func (s *connection) printLine(v any, format string, args ...any) error {
	return s.printResult(s.out, v, func() string { return fmt.Sprintf(format+"\n", args...) })
}

func (a *app) topicSeal() *cobra.Command {
	var delayed string
	c := a.apiCommand("seal TOPIC", "Seal a topic permanently: it stays readable, but accepts no more messages", func(ctx context.Context, s *connection, args []string) error {
		if delayed != wire.DelayedKeep && delayed != wire.DelayedDeadLetter {
			return exit.Usagef("--delayed: %q is neither keep nor dead_letter", delayed)
		}
		t, err := s.client.SealTopic(ctx, args[0], client.SealOptions{DeadLetter: delayed == wire.DelayedDeadLetter})
		if err != nil {
			return err
		}
		a.notifyAll(s.dependents(ctx, t.Name).afterSeal())
		rest := ""
		if t.Messages.Delayed > 0 {
			rest = "; it ends after those that are still delayed: spillway delayed list " + t.Name
		}
		return s.printLine(t, "sealed topic %s with %s%s", t.Name, messageCount(t.Messages.Ready), rest)
	})
	c.Flags().StringVar(&delayed, "delayed", wire.DelayedKeep,
		"`mode` for delayed messages: keep delivers them when due, dead_letter moves them to each subscription's dead-letter topic")
	return c
}

func (a *app) topicTruncate() *cobra.Command {
	var before string
	c := a.apiCommand("truncate TOPIC --before POSITION", "Drop all messages before a position, even unread ones", func(ctx context.Context, s *connection, args []string) error {
		if before == "" {
			return exit.Usagef("--before is required: specify %s", positionForms)
		}
		position, err := a.parseStrictPosition("--before", before)
		if err != nil {
			return err
		}
		if queue.Millis(position.Time) > queue.MillisOf(time.Now().Add(time.Minute)) {
			return exit.Usagef("--before: that time is in the future; to drop everything, use latest")
		}
		previous, err := s.client.GetTopic(ctx, args[0])
		if err != nil {
			return err
		}
		warnOfUnread := a.snapshotUnread(ctx, s, args[0])
		t, err := s.client.TruncateTopic(ctx, args[0], position)
		if errors.Is(err, client.ErrOutcomeUnknown) {
			a.notify("the topic may have been truncated; check its start before you retry: spillway topic show %s", args[0])
		}
		if err != nil {
			return err
		}
		dropped := truncated(t) - min(truncated(t), truncated(previous))
		warnOfUnread(dropped)
		return s.printLine(t, "truncated topic %s: %s dropped, %s left", t.Name, messageCount(dropped), messageCount(t.Messages.Ready))
	})
	c.Example = `  spillway topic truncate orders --before 30d
  spillway topic truncate orders --before f3mnexn90qbfrxs3-1700   # in this segment and its predecessors only
  spillway topic truncate orders --before latest                  # everything`
	c.Flags().StringVar(&before, "before", "", "first `position` to keep: "+positionForms)
	return c
}

// truncated returns the total number of messages that truncations have dropped from a topic.
func truncated(t *client.Topic) uint64 {
	for _, d := range t.Dropped {
		if d.Reason == "truncated" {
			return d.Messages
		}
	}
	return 0
}

func (a *app) topicRename() *cobra.Command {
	var o client.RenameOptions
	c := a.apiCommand("rename TOPIC NAME", "Rename a topic", func(ctx context.Context, s *connection, args []string) error {
		t, err := s.client.RenameTopic(ctx, args[0], args[1], o)
		if err != nil {
			return err
		}
		rest := ""
		if o.LeaveLink {
			rest = "; " + args[0] + " is a link to it"
		}
		a.notifyAll(s.afterRename(ctx, t))
		return s.printLine(t, "renamed topic %s to %s%s", args[0], t.Name, rest)
	})
	c.Flags().BoolVar(&o.LeaveLink, "leave-link", false, "keep the old name as a link, so that existing producers and consumers keep working")
	return c
}

func (a *app) topicFork() *cobra.Command {
	var at string
	c := a.apiCommand("fork TOPIC NAME", "Create a topic that shares the messages of another without copying them (idempotent)", func(ctx context.Context, s *connection, args []string) error {
		position, err := a.parseStrictPosition("--at", at)
		if err != nil {
			return err
		}
		_, getErr := s.client.GetTopic(ctx, args[1])
		t, err := s.client.ForkTopic(ctx, args[0], args[1], client.ForkOptions{At: &position})
		if err != nil {
			return err
		}
		if getErr == nil {
			a.notify("the fork already exists and was not changed; to fork again, delete it first")
		}
		return s.printLine(t, "topic %s is a fork of %s with %s, made %s", t.Name, args[0], messageCount(t.Messages.Ready), t.CreatedAt)
	})
	c.Example = "  spillway topic fork orders orders.try --at 2h"
	c.Flags().StringVar(&at, "at", client.Latest, "include the messages before this `position`: "+positionForms)
	return c
}

func (a *app) topicFence() *cobra.Command {
	var lift bool
	var old string
	var c *cobra.Command
	c = a.apiCommand("fence TOPIC [TOKEN]", "Allow only the holder of a fencing token to produce to a topic", func(ctx context.Context, s *connection, args []string) error {
		token := strings.Join(args[1:], "")
		if lift == (token != "") {
			return exit.Usagef("specify either TOKEN or --lift")
		}
		f, err := s.client.FenceTopic(ctx, args[0], token, client.FenceOptions{If: ifSet(c.Flags(), "if", &old)})
		if err != nil {
			return err
		}
		if f.Active {
			a.notifyAll(s.dependents(ctx, args[0]).afterFence())
		}
		return s.printLine(f, "fence of topic %s: %s", args[0], fenceText(f))
	})
	c.Example = `  spillway topic fence ledger writer-2 --if writer-1
  spillway produce ledger --fence writer-2`
	c.Flags().BoolVar(&lift, "lift", false, "remove the fence")
	c.Flags().StringVar(&old, "if", "", "change the fence only if this is the current `token`; '' for none")
	return c
}

func fenceText(f *client.Fence) string {
	if f.Active {
		return fmt.Sprintf("exclusive writer, epoch %d", f.Epoch)
	}
	return fmt.Sprintf("lifted, epoch %d", f.Epoch)
}

// streamRows returns the status rows that only some topics have.
func streamRows(t *client.Topic) (rows [][2]any) {
	add := func(name, value string) {
		if value != "" {
			rows = append(rows, [2]any{name, value})
		}
	}
	add("oldest", t.OldestAt.String())
	add("newest", t.NewestAt.String())
	add("start", cutText(t.Start))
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
		add("forked at", cutText(f.Cut))
	}
	add("forks", strings.Join(t.Forks, ", "))
	if t.Fence != nil {
		add("fence", fenceText(t.Fence))
	}
	holds := make([]string, len(t.HeldBy))
	for i, h := range t.HeldBy {
		holds[i] = strings.TrimSpace(strings.ReplaceAll(h.Reason, "_", " ") + " " + h.Name)
	}
	add("old data held by", strings.Join(holds, ", "))
	return rows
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
