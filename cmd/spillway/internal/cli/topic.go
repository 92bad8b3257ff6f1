package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/dependents"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/resourceflag"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (a *app) topicCommand() *cobra.Command {
	c := asGroup(&cobra.Command{Use: "topic", Aliases: []string{"topics"}, Short: "Manage topics, which store messages"})
	c.AddCommand(a.topicCreate(), a.topicList(), a.topicShow(), a.topicUpdate(), a.topicDelete(),
		a.topicSeal(), a.topicTruncate(), a.topicRename(), a.topicFork(), a.topicFence(), a.topicFiles())
	c.AddCommand(a.queueCommands("TOPIC", "a topic")...)
	return c
}

func (a *app) topicCreate() *cobra.Command {
	var f resourceflag.Topic
	var c *cobra.Command
	c = a.apiCommand("create TOPIC", "Create a topic (idempotent)", func(ctx context.Context, s *connection, args []string) error {
		config, err := f.Config(c.Flags())
		if err != nil {
			return err
		}
		t, err := s.client.CreateTopic(ctx, args[0], config)
		if err != nil {
			return err
		}
		return s.printLine(t, "topic %s is set up with %s; retention: %s", t.Name, plural(uint64(t.Segments.Open), "segment"), retentionText(t))
	})
	c.Example = "  spillway topic create shop.orders --segments 4 --partition-key '$.customer'"
	f.Register(c.Flags(), true)
	return c
}

func (a *app) topicUpdate() *cobra.Command {
	var f resourceflag.Topic
	var c *cobra.Command
	var modified string
	c = a.apiCommand("update TOPIC", "Change a topic's settings; omitted settings are left unchanged",
		func(ctx context.Context, s *connection, args []string) error {
			patch, err := f.Patch(c.Flags())
			if err != nil {
				return err
			}
			if c.Flags().Changed(ifModifiedAt) {
				if err := patch.IfModifiedAt.UnmarshalText([]byte(modified)); err != nil {
					return exit.Usagef("--%s: %q is not a time as printed by spillway topic show", ifModifiedAt, modified)
				}
			}
			if r := patch.Retention; r != nil && (r.Age != nil || r.Bytes != nil) {
				return a.updateRetention(ctx, s, args[0], patch)
			}
			return s.printTopic(s.client.UpdateTopic(ctx, args[0], patch))
		})
	f.Register(c.Flags(), false)
	c.Flags().StringVar(&modified, ifModifiedAt, "", "update only if the topic was last modified at this `time`, as printed by topic show")
	return a.destructive(asUpdate(c), func(ctx context.Context, s *connection, args []string) (loss, error) {
		patch, err := f.Patch(c.Flags())
		if err != nil {
			return loss{}, err
		}
		return s.updateLoss(ctx, args[0], patch)
	})
}

// ifModifiedAt is a precondition flag, so it does not count as a change.
const ifModifiedAt = "if-modified-at"

func (a *app) topicList() *cobra.Command {
	var prefix string
	c := a.apiCommand("list", "List topics and links", func(ctx context.Context, s *connection, _ []string) error {
		all, err := collect(s.client.ListTopics(ctx, prefix), 0)
		if err != nil {
			return err
		}
		return s.printTopics(all)
	})
	c.Flags().StringVar(&prefix, "prefix", "", "list only topics whose name has this prefix")
	return c
}

func (s *connection) printTopics(all []*client.TopicEntry) error {
	columns := []string{"TOPIC", "ID", "CREATED"}
	if slices.ContainsFunc(all, func(t *client.TopicEntry) bool { return entryNote(t) != "" }) {
		columns = append(columns, "NOTE")
	}
	return printList(s, all, columns, func(t *client.TopicEntry) []any {
		return []any{t.Name, t.ID, t.CreatedAt, entryNote(t)}[:len(columns)]
	})
}

func (a *app) topicShow() *cobra.Command {
	return a.apiCommand("show TOPIC", "Show the settings and message counts of a topic",
		func(ctx context.Context, s *connection, args []string) error {
			return s.printTopic(s.client.GetTopic(ctx, args[0]))
		})
}

func (a *app) topicDelete() *cobra.Command {
	var ifEmpty bool
	c := a.apiCommand("delete TOPIC", "Delete a topic with its messages and subscriptions",
		func(ctx context.Context, s *connection, args []string) error {
			remove, contents := s.client.DeleteTopic, s.contents(ctx, args[0])
			if ifEmpty {
				remove = s.client.DeleteTopicIfEmpty
			}
			affected := s.dependents(ctx, args[0])
			if err := remove(ctx, args[0]); err != nil {
				return err
			}
			defer a.notifyAll(affected.AfterDelete())
			if !s.json {
				return a.notifyOnSuccess(nil, "deleted topic %s", contents.text())
			}
			return s.print(contents, nil)
		})
	c.Flags().BoolVar(&ifEmpty, "if-empty", false, "fail if the topic has stored or delayed messages, even consumed ones")
	return a.destructive(c, func(ctx context.Context, s *connection, args []string) (loss, error) {
		l, err := s.topicLoss(ctx, "permanently delete", args[0])
		if ifEmpty && l.Messages > 0 {
			return loss{Effect: "not delete topic " + args[0] + ", because it is not empty"}, nil
		}
		return l, err
	})
}

// deletedTopic is the JSON output of `spillway topic delete`. Only Name is set if the topic could not be read.
type deletedTopic struct {
	Name          string              `json:"name"`
	Messages      *wire.MessageCounts `json:"messages,omitempty"`
	Subscriptions []string            `json:"subscriptions,omitempty"`
}

// contents returns what a topic contains. It ignores errors, because a damaged topic must still be deletable.
func (s *connection) contents(ctx context.Context, topic string) deletedTopic {
	ctx, cancel := context.WithTimeout(ctx, s.timeout/4)
	defer cancel()
	t, err := s.client.GetTopic(ctx, topic)
	if err != nil {
		return deletedTopic{Name: topic}
	}
	return s.contentsOf(ctx, topic, t)
}

func (s *connection) contentsOf(ctx context.Context, topic string, t *client.Topic) deletedTopic {
	return deletedTopic{topic, &t.Messages, entryNames(s.client.ListSubscriptions(ctx, topic), func(sub *client.Subscription) string { return sub.Name })}
}

func (t deletedTopic) text() string {
	m := t.Messages
	if m == nil {
		return t.Name
	}
	text := fmt.Sprintf("%s with %s (%s)", t.Name, messageCount(m.Ready), units.FormatBytes(float64(m.Bytes)))
	if m.DelayedMore {
		text += " and at least " + units.Group(m.Delayed) + " delayed"
	} else if m.Delayed > 0 {
		text += " and " + units.Group(m.Delayed) + " delayed"
	}
	if len(t.Subscriptions) > 0 {
		text += "; subscriptions: " + strings.Join(t.Subscriptions, ", ")
	}
	return text
}

func (a *app) topicSeal() *cobra.Command {
	var delayed string
	c := a.apiCommand("seal TOPIC", "Seal a topic permanently: it stays readable, but accepts no more messages",
		func(ctx context.Context, s *connection, args []string) error {
			if delayed != wire.DelayedKeep && delayed != wire.DelayedDeadLetter {
				return exit.Usagef("--delayed: %q is neither keep nor dead_letter", delayed)
			}
			t, err := s.client.SealTopic(ctx, args[0], client.SealOptions{DeadLetter: delayed == wire.DelayedDeadLetter})
			if err != nil {
				return err
			}
			a.notifyAll(s.dependents(ctx, t.Name).AfterSeal())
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
	var position client.Position
	c := a.apiCommand("truncate TOPIC --before POSITION", "Drop all messages before a position, even unread ones",
		func(ctx context.Context, s *connection, args []string) error {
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
	// The position is parsed once, so that a relative time does not move while the question is open.
	c.PreRunE = func(*cobra.Command, []string) (err error) {
		if before == "" {
			return exit.Usagef("--before is required: specify %s", positionForms)
		}
		position, err = a.parseStrictPosition("--before", before)
		if err != nil {
			return err
		}
		if queue.Millis(position.Time) > queue.MillisOf(time.Now().Add(time.Minute)) {
			return exit.Usagef("--before: that time is in the future; to drop everything, use latest")
		}
		return nil
	}
	return a.destructive(c, func(ctx context.Context, s *connection, args []string) (loss, error) {
		return s.truncationLoss(ctx, args[0], position)
	})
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
		a.notifyAll(dependents.AfterRename(ctx, s.client, args[0], t, s.timeout/4))
		return s.printLine(t, "renamed topic %s to %s%s", args[0], t.Name, rest)
	})
	c.Flags().BoolVar(&o.LeaveLink, "leave-link", false, "keep the old name as a link, so that existing producers and consumers keep working")
	return c
}

func (a *app) topicFork() *cobra.Command {
	var at string
	c := a.apiCommand("fork TOPIC NAME", "Create a topic that shares the messages of another without copying them (idempotent)",
		func(ctx context.Context, s *connection, args []string) error {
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
			return s.printLine(t, "topic %s is a fork of %s with %s, created %s", t.Name, args[0], messageCount(t.Messages.Ready), t.CreatedAt)
		})
	c.Example = "  spillway topic fork orders orders.try --at 2h"
	c.Flags().StringVar(&at, "at", client.Latest, "include the messages before this `position`: "+positionForms)
	return c
}

func (a *app) topicFence() *cobra.Command {
	var lift bool
	var old string
	var c *cobra.Command
	c = a.apiCommand("fence TOPIC [TOKEN]", "Allow only the holder of a fencing token to produce to a topic",
		func(ctx context.Context, s *connection, args []string) error {
			token := strings.Join(args[1:], "")
			if lift == (token != "") {
				return exit.Usagef("specify either TOKEN or --lift")
			}
			f, err := s.client.FenceTopic(ctx, args[0], token, client.FenceOptions{If: setting.IfSet(c.Flags(), "if", &old)})
			if err != nil {
				return err
			}
			if f.Active {
				a.notifyAll(s.dependents(ctx, args[0]).AfterFence())
			}
			return s.printLine(f, "fence of topic %s: %s", args[0], fenceText(f))
		})
	c.Example = `  spillway topic fence ledger writer-2 --if writer-1
  spillway produce ledger --fence writer-2`
	c.Flags().BoolVar(&lift, "lift", false, "remove the fence")
	c.Flags().StringVar(&old, "if", "", "change the fence only if this is the current `token`; '' for none")
	return c
}
