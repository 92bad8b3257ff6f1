package topiccmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TopicCommand returns `spillway topic`.
func TopicCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "topic", Aliases: []string{"topics"}, Short: "Manage topics, which store messages"})
	c.AddCommand(topicCreate(env), TopicListCommand(env), topicShow(env), topicUpdate(env), topicDelete(env),
		topicSeal(env), topicTruncate(env), topicRename(env), topicFork(env), topicFence(env))
	c.AddCommand(QueueCommands(env, "TOPIC", "a topic")...)
	return c
}

func topicCreate(env *app.Env) *cobra.Command {
	var f resourceflag.Topic
	var c *cobra.Command
	c = env.APICommand("create TOPIC", "Create a topic (idempotent)", func(ctx context.Context, s *app.Connection, args []string) error {
		config, err := f.Config(c.Flags())
		if err != nil {
			return err
		}
		t, err := s.Client.CreateTopic(ctx, args[0], config)
		if err != nil {
			return err
		}
		return s.PrintLine(t, "topic %s is set up with %s; retention: %s", t.Name, render.Plural(uint64(t.Segments.Open), "segment"),
			retentionText(t))
	})
	c.Example = "  spillway topic create shop.orders --segments 4 --partition-key '$.customer'"
	f.Register(c.Flags(), true)
	return c
}

func topicUpdate(env *app.Env) *cobra.Command {
	var f resourceflag.Topic
	var c *cobra.Command
	var modified string
	c = env.APICommand("update TOPIC", "Change a topic's settings; omitted settings are left unchanged",
		func(ctx context.Context, s *app.Connection, args []string) error {
			patch, err := f.Patch(c.Flags())
			if err != nil {
				return err
			}
			if c.Flags().Changed(app.IfModifiedAt) {
				if err := patch.IfModifiedAt.UnmarshalText([]byte(modified)); err != nil {
					return exit.Usagef("--%s: %q is not a time as printed by spillway topic show", app.IfModifiedAt, modified)
				}
			}
			return UpdateTopic(ctx, env, s, args[0], patch, func(t *client.Topic) error { return printTopic(s, t) })
		})
	f.Register(c.Flags(), false)
	c.Flags().StringVar(&modified, app.IfModifiedAt, "", "update only if the topic was last modified at this `time`, as printed by topic show")
	return env.Destructive(app.AsUpdate(c), func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		patch, err := f.Patch(c.Flags())
		if err != nil {
			return app.Loss{}, err
		}
		return UpdateLoss(ctx, s, args[0], patch)
	})
}

// UpdateTopic applies a patch, and calls report with the changed topic. It then warns of what a new retention does to the subscriptions.
func UpdateTopic(ctx context.Context, env *app.Env, s *app.Connection, topic string, patch client.TopicPatch, report func(*client.Topic) error) error {
	if r := patch.Retention; r != nil && (r.Age != nil || r.Bytes != nil) {
		return updateRetention(ctx, env, s, topic, patch, report)
	}
	t, err := s.Client.UpdateTopic(ctx, topic, patch)
	if err != nil {
		return err
	}
	return report(t)
}

// TopicListCommand returns `spillway topic list`.
func TopicListCommand(env *app.Env) *cobra.Command {
	var prefix string
	c := env.APICommand("list", "List topics and links", func(ctx context.Context, s *app.Connection, _ []string) error {
		all, err := app.Collect(s.Client.ListTopics(ctx, prefix), 0)
		if err != nil {
			return err
		}
		return PrintTopics(s, all)
	})
	c.Flags().StringVar(&prefix, "prefix", "", "list only topics whose name has this prefix")
	return c
}

// PrintTopics prints the result of `topic list`.
func PrintTopics(s *app.Connection, all []*client.TopicEntry) error {
	columns := []string{"TOPIC", "ID", "CREATED"}
	if slices.ContainsFunc(all, func(t *client.TopicEntry) bool { return entryNote(t) != "" }) {
		columns = append(columns, "NOTE")
	}
	return app.PrintList(s, all, columns, func(t *client.TopicEntry) []any {
		return []any{t.Name, t.ID, t.CreatedAt, entryNote(t)}[:len(columns)]
	})
}

func topicShow(env *app.Env) *cobra.Command {
	return env.APICommand("show TOPIC", "Show the settings and message counts of a topic",
		func(ctx context.Context, s *app.Connection, args []string) error {
			t, err := s.Client.GetTopic(ctx, args[0])
			if err != nil {
				return err
			}
			return printTopic(s, t)
		})
}

func topicDelete(env *app.Env) *cobra.Command {
	var ifEmpty bool
	c := env.APICommand("delete TOPIC", "Delete a topic with its messages and subscriptions",
		func(ctx context.Context, s *app.Connection, args []string) error {
			remove, contents := s.Client.DeleteTopic, topicContents(ctx, s, args[0])
			if ifEmpty {
				remove = s.Client.DeleteTopicIfEmpty
			}
			affected := dependentsOf(ctx, s, args[0])
			if err := remove(ctx, args[0]); err != nil {
				return err
			}
			defer env.NotifyAll(affected.AfterDelete())
			if !s.JSON {
				return env.NotifyOnSuccess(nil, "deleted topic %s", contents.text())
			}
			return s.Print(contents, nil)
		})
	c.Flags().BoolVar(&ifEmpty, "if-empty", false, "fail if the topic has stored or delayed messages, even consumed ones")
	return env.Destructive(c, func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		l, err := topicLoss(ctx, s, "permanently delete", args[0])
		if ifEmpty && l.Messages > 0 {
			return app.Loss{Effect: "not delete topic " + args[0] + ", because it is not empty"}, nil
		}
		l.Consequences = func(ctx context.Context) []string { return dependentsOf(ctx, s, args[0]).AfterDelete() }
		return l, err
	})
}

// deletedTopic is the JSON output of `spillway topic delete`. Only Name is set if the topic could not be read.
type deletedTopic struct {
	Name          string              `json:"name"`
	Messages      *wire.MessageCounts `json:"messages,omitempty"`
	Subscriptions []string            `json:"subscriptions,omitempty"`
}

// topicContents returns what a topic contains. It ignores errors, because a damaged topic must still be deletable.
func topicContents(ctx context.Context, s *app.Connection, topic string) deletedTopic {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout/4)
	defer cancel()
	t, err := s.Client.GetTopic(ctx, topic)
	if err != nil {
		return deletedTopic{Name: topic}
	}
	return contentsOf(ctx, s, topic, &t.Messages)
}

func contentsOf(ctx context.Context, s *app.Connection, topic string, messages *wire.MessageCounts) deletedTopic {
	return deletedTopic{topic, messages, app.EntryNames(s.Client.ListSubscriptions(ctx, topic), func(sub *client.Subscription) string { return sub.Name })}
}

func (t deletedTopic) text() string {
	m := t.Messages
	if m == nil {
		return t.Name
	}
	text := fmt.Sprintf("%s with %s (%s)", t.Name, render.MessageCount(m.Stored), units.FormatBytes(float64(m.Bytes)))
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

func topicSeal(env *app.Env) *cobra.Command {
	var delayed string
	c := env.APICommand("seal TOPIC", "Seal a topic permanently: it stays readable, but accepts no more messages",
		func(ctx context.Context, s *app.Connection, args []string) error {
			if delayed != wire.DelayedKeep && delayed != wire.DelayedDeadLetter {
				return exit.Usagef("--delayed: %q is neither keep nor dead_letter", delayed)
			}
			t, err := s.Client.SealTopic(ctx, args[0], client.SealOptions{DeadLetter: delayed == wire.DelayedDeadLetter})
			if err != nil {
				return err
			}
			env.NotifyAll(dependentsOf(ctx, s, t.Name).AfterSeal())
			rest := ""
			if t.Messages.Delayed > 0 {
				rest = "; it ends after those that are still delayed: spillway delayed list " + t.Name
			}
			return s.PrintLine(t, "sealed topic %s with %s%s", t.Name, render.MessageCount(t.Messages.Stored), rest)
		})
	c.Flags().StringVar(&delayed, "delayed", wire.DelayedKeep,
		"`mode` for delayed messages: keep delivers them when due, dead_letter moves them to each subscription's dead-letter topic")
	return c
}

func topicTruncate(env *app.Env) *cobra.Command {
	var before string
	var position client.Position
	c := env.APICommand("truncate TOPIC --before POSITION", "Drop all messages before a position, even unread ones",
		func(ctx context.Context, s *app.Connection, args []string) error {
			previous, err := s.Client.GetTopic(ctx, args[0])
			if err != nil {
				return err
			}
			warnOfUnread := snapshotUnread(ctx, env, s, args[0])
			t, err := s.Client.TruncateTopic(ctx, args[0], position)
			if errors.Is(err, client.ErrOutcomeUnknown) {
				env.Notify("the topic may have been truncated; check its start before you retry: spillway topic show %s", args[0])
			}
			if err != nil {
				return err
			}
			dropped := truncated(t) - min(truncated(t), truncated(previous))
			warnOfUnread(dropped)
			return s.PrintLine(t, "truncated topic %s: %s dropped, %s left", t.Name, render.MessageCount(dropped),
				render.MessageCount(t.Messages.Stored))
		})
	c.Example = `  spillway topic truncate orders --before 30d
  spillway topic truncate orders --before f3mnexn90qbfrxs3-1700   # in this segment and its predecessors only
  spillway topic truncate orders --before latest                  # everything`
	c.Flags().StringVar(&before, "before", "", "first `position` to keep: "+app.PositionForms)
	// The position is parsed once, so that a relative time does not move while the question is open.
	c.PreRunE = func(*cobra.Command, []string) (err error) {
		if before == "" {
			return exit.Usagef("--before is required: specify %s", app.PositionForms)
		}
		position, err = env.ParseStrictPosition("--before", before)
		if err != nil {
			return err
		}
		if queue.Millis(position.Time) > queue.MillisOf(time.Now().Add(time.Minute)) {
			return exit.Usagef("--before: that time is in the future; to drop everything, use latest")
		}
		return nil
	}
	return env.Destructive(c, func(ctx context.Context, s *app.Connection, args []string) (app.Loss, error) {
		return truncationLoss(ctx, s, args[0], position)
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

func topicRename(env *app.Env) *cobra.Command {
	var o client.RenameOptions
	c := env.APICommand("rename TOPIC NAME", "Rename a topic", func(ctx context.Context, s *app.Connection, args []string) error {
		t, err := s.Client.RenameTopic(ctx, args[0], args[1], o)
		if err != nil {
			return err
		}
		rest := ""
		if o.LeaveLink {
			rest = "; " + args[0] + " is a link to it"
		}
		env.NotifyAll(dependents.AfterRename(ctx, s.Client, args[0], t, s.Timeout/4))
		return s.PrintLine(t, "renamed topic %s to %s%s", args[0], t.Name, rest)
	})
	c.Flags().BoolVar(&o.LeaveLink, "leave-link", false, "keep the old name as a link, so that existing producers and consumers keep working")
	return c
}

func topicFork(env *app.Env) *cobra.Command {
	var at string
	c := env.APICommand("fork TOPIC NAME", "Create a topic that shares the messages of another without copying them (idempotent)",
		func(ctx context.Context, s *app.Connection, args []string) error {
			position, err := env.ParseStrictPosition("--at", at)
			if err != nil {
				return err
			}
			_, getErr := s.Client.GetTopic(ctx, args[1])
			t, err := s.Client.ForkTopic(ctx, args[0], args[1], client.ForkOptions{At: &position})
			if err != nil {
				return err
			}
			if getErr == nil {
				env.Notify("the fork already exists and was not changed; to fork again, delete it first")
			}
			return s.PrintLine(t, "topic %s is a fork of %s with %s, created %s", t.Name, args[0], render.MessageCount(t.Messages.Stored), t.CreatedAt)
		})
	c.Example = "  spillway topic fork orders orders.try --at 2h"
	c.Flags().StringVar(&at, "at", client.Latest, "include the messages before this `position`: "+app.PositionForms)
	return c
}

func topicFence(env *app.Env) *cobra.Command {
	var lift bool
	var old string
	var c *cobra.Command
	c = env.APICommand("fence TOPIC [TOKEN]", "Allow only the holder of a fencing token to produce to a topic",
		func(ctx context.Context, s *app.Connection, args []string) error {
			token := strings.Join(args[1:], "")
			if lift == (token != "") {
				return exit.Usagef("specify either TOKEN or --lift")
			}
			f, err := s.Client.FenceTopic(ctx, args[0], token, client.FenceOptions{If: setting.IfSet(c.Flags(), "if", &old)})
			if err != nil {
				return err
			}
			if f.Active {
				env.NotifyAll(dependentsOf(ctx, s, args[0]).AfterFence())
			}
			return s.PrintLine(f, "fence of topic %s: %s", args[0], fenceText(f))
		})
	c.Example = `  spillway topic fence ledger writer-2 --if writer-1
  spillway produce ledger --fence writer-2`
	c.Flags().BoolVar(&lift, "lift", false, "remove the fence")
	c.Flags().StringVar(&old, "if", "", "change the fence only if this is the current `token`; '' for none")
	return c
}
