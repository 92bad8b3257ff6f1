package cli

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/pkg/client"
)

func (a *app) groupCommand() *cobra.Command {
	c := asGroup(&cobra.Command{Use: "group", Short: "List, show and delete reader groups (read --group creates them)"})
	list := a.apiCommand("list TOPIC", "List the reader groups of a topic", func(ctx context.Context, s *connection, args []string) error {
		return printAll(s, s.client.ListReaderGroups(ctx, args[0]), []string{"GROUP", "CREATED"}, func(g *client.ReaderGroupEntry) []any {
			return []any{g.Name, g.CreatedAt}
		})
	})
	show := a.apiCommand("show TOPIC GROUP", "Show members, checkpoints and lag of a reader group",
		func(ctx context.Context, s *connection, args []string) error {
			g, err := s.client.GetReaderGroup(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			return s.printResult(s.out, g, func() string { return groupText(g) })
		})
	remove := a.apiCommand("delete TOPIC GROUP", "Delete a reader group and its checkpoints, which stops its members",
		func(ctx context.Context, s *connection, args []string) error {
			return a.notifyOnSuccess(s.client.DeleteReaderGroup(ctx, args[0], args[1]), "deleted reader group %s of topic %s", args[1], args[0])
		})
	c.AddCommand(list, show, remove)
	return c
}

func groupText(g *client.ReaderGroup) string {
	lag := messageCount(g.Lag)
	if g.Partial {
		lag = "at least " + lag
	}
	if g.Sealed {
		lag = "none: the topic is sealed, and all of it was read"
	}
	top := newTable()
	top.add("group", g.Name)
	top.add("topic", g.Topic)
	top.add("created", g.CreatedAt)
	top.add("members", len(g.Members))
	top.add("lag", lag)
	if g.DroppedUnread > 0 {
		top.add("dropped unread", messageCount(g.DroppedUnread)+" by truncation, a purge or retention")
	}
	if g.RemovedSegments > 0 {
		top.add("removed segments", fmt.Sprint(g.RemovedSegments, " by retention, with any messages that the group had not read"))
	}
	text := top.String()
	if len(g.Members) > 0 {
		members := newTable("MEMBER", "SEGMENTS", "LEASE", "SEEN")
		for _, m := range g.Members {
			members.add(m.Member, m.Segments, seconds(&m.Lease), m.SeenAt)
		}
		text += "\n" + members.String()
	}
	if len(g.Segments) > 0 {
		segments := newTable("SEGMENT", "OFFSET", "END", "LAG", "MEMBER")
		for _, seg := range g.Segments {
			unassigned := "(free)"
			if seg.Waiting {
				unassigned = "(after its predecessors)"
			}
			segments.add(seg.Segment, seg.Offset, seg.End, seg.End-seg.Offset, cmp.Or(seg.Member, unassigned))
		}
		text += "\n" + segments.String()
	}
	return text
}
