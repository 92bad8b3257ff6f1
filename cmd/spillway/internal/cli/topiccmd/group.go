package topiccmd

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// GroupCommand returns `spillway group`.
func GroupCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "group", Short: "Inspect and manage reader groups (read --group creates them)"})
	list := env.APICommand("list TOPIC", "List the reader groups of a topic", func(ctx context.Context, s *app.Connection, args []string) error {
		return app.PrintAll(s, s.Client.ListReaderGroups(ctx, args[0]), []string{"GROUP", "CREATED"}, func(g *client.ReaderGroupEntry) []any {
			return []any{g.Name, g.CreatedAt}
		})
	})
	show := env.APICommand("show TOPIC GROUP", "Show members, checkpoints and lag of a reader group",
		func(ctx context.Context, s *app.Connection, args []string) error {
			g, err := s.Client.GetReaderGroup(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			return s.PrintResult(s.Out, g, func() string { return groupText(g) })
		})
	remove := env.APICommand("delete TOPIC GROUP", "Delete a reader group and its checkpoints, which stops its members",
		func(ctx context.Context, s *app.Connection, args []string) error {
			return env.NotifyOnSuccess(s.Client.DeleteReaderGroup(ctx, args[0], args[1]), "deleted reader group %s of topic %s", args[1], args[0])
		})
	c.AddCommand(list, show, groupUpdate(env), remove, groupDismiss(env))
	return c
}

func groupUpdate(env *app.Env) *cobra.Command {
	var maxLatency units.Duration
	c := env.APICommand("update TOPIC GROUP", "Change how long a reader group may leave messages unread",
		func(ctx context.Context, s *app.Connection, args []string) error {
			g, err := s.Client.UpdateReaderGroup(ctx, args[0], args[1], client.ReaderGroupPatch{MaxLatency: maxLatency.Seconds()})
			if err != nil {
				return err
			}
			return s.PrintResult(s.Out, g, func() string { return groupText(g) })
		})
	c.Flags().Var(&maxLatency, "max-latency",
		"how long a message may stay unread after becoming due, before the status reports an error; 0 = the default (15m)")
	c.Example = "  spillway group update articles nightly-export --max-latency 26h"
	return app.AsUpdate(c)
}

func groupDismiss(env *app.Env) *cobra.Command {
	c := env.APICommand("dismiss TOPIC GROUP PROBLEM", "Dismiss the problem group_dropped",
		func(ctx context.Context, s *app.Connection, args []string) error {
			g, err := s.Client.DismissGroupProblem(ctx, args[0], args[1], args[2])
			if err != nil {
				return err
			}
			if g.Dismissed != nil && !*g.Dismissed {
				return s.PrintLine(g, "nothing to dismiss: reader group %s of topic %s does not have the problem %s", args[1], args[0], args[2])
			}
			return s.PrintLine(g, "dismissed the problem %s of reader group %s of topic %s", args[2], args[1], args[0])
		})
	c.Long = c.Short + `.

The problem describes a past loss, and is otherwise shown for a day. Dismissing it changes no checkpoint, and applies
to all users and alerts. The problem returns when the group loses further messages.`
	c.Example = "  spillway group dismiss articles index group_dropped"
	return c
}

func groupText(g *client.ReaderGroup) string {
	lag := render.MessageCount(g.Lag)
	if g.Partial {
		lag = "at least " + lag
	}
	if g.Sealed {
		lag = "none: the topic is sealed, and all of it was read"
	}
	top := render.NewTable()
	top.Add("group", g.Name)
	top.Add("topic", g.Topic)
	top.Add("created", g.CreatedAt)
	top.Add("members", len(g.Members))
	top.Add("lag", lag)
	if g.MaxLatency != nil {
		top.Add("max latency", maxLatencyText(g.MaxLatency))
	}
	if g.DroppedUnread > 0 {
		top.Add("dropped unread", render.MessageCount(g.DroppedUnread)+" by truncation, a purge or retention")
	}
	if g.RemovedSegments > 0 {
		top.Add("removed segments", fmt.Sprint(g.RemovedSegments, " by retention, with any messages that the group had not read"))
	}
	text := top.String()
	if len(g.Members) > 0 {
		members := render.NewTable("MEMBER", "SEGMENTS", "LEASE", "SEEN")
		for _, m := range g.Members {
			lease := render.Seconds(&m.Lease)
			if m.Expired {
				lease += " (expired)"
			}
			members.Add(m.Member, m.Segments, lease, m.SeenAt)
		}
		text += "\n" + members.String()
	}
	if len(g.Segments) > 0 {
		segments := render.NewTable("SEGMENT", "OFFSET", "END", "LAG", "MEMBER")
		for _, seg := range g.Segments {
			unassigned := "(free)"
			if seg.Waiting {
				unassigned = "(after its predecessors)"
			}
			segments.Add(seg.Segment, seg.Offset, seg.End, seg.End-seg.Offset, cmp.Or(seg.Member, unassigned))
		}
		text += "\n" + segments.String()
	}
	return text
}
