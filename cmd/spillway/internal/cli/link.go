package cli

import (
	"context"
	"errors"
	"iter"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/dependents"
	"github.com/spillway-mq/spillway/pkg/client"
)

func (a *app) linkCommand() *cobra.Command {
	c := asGroup(&cobra.Command{Use: "link", Aliases: []string{"links"}, Short: "Manage links: extra names for a topic that can be switched to another topic"})
	c.AddCommand(a.linkSet(), a.linkList(), a.linkShow(), a.linkDelete())
	return c
}

func (a *app) linkSet() *cobra.Command {
	c := a.apiCommand("set LINK TOPIC", "Create a link, or point it to another topic",
		func(ctx context.Context, s *connection, args []string) error {
			previous, getErr := s.client.GetLink(ctx, args[0])
			l, err := s.client.SetLink(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			if getErr == nil && !previous.Dangling && previous.TopicID != l.TopicID {
				a.notifyAll(s.leftBehind(ctx, previous.Target, l.Target))
			}
			return s.printLine(l, "link %s leads to topic %s", l.Name, l.Target)
		})
	c.Example = "  spillway link set orders orders.green"
	return c
}

func (a *app) linkList() *cobra.Command {
	var prefix string
	c := a.apiCommand("list", "List links", func(ctx context.Context, s *connection, _ []string) error {
		return printAll(s, links(ctx, s.client, prefix), []string{"LINK", "TOPIC", "CREATED"}, func(l *client.Link) []any {
			return []any{l.Name, targetText(l), l.CreatedAt}
		})
	})
	c.Flags().StringVar(&prefix, "prefix", "", "list only links whose name has this prefix")
	return c
}

// links lists links. It reads each one, because the topic listing does not show whether a link is dangling or
// suspended.
func links(ctx context.Context, c *client.Client, prefix string) iter.Seq2[*client.Link, error] {
	return func(yield func(*client.Link, error) bool) {
		for t, err := range c.ListTopics(ctx, prefix) {
			if err != nil {
				yield(nil, err)
				return
			}
			if t.Link == nil {
				continue
			}
			if l, err := c.GetLink(ctx, t.Name); !errors.Is(err, client.ErrLinkNotFound) && !yield(l, err) {
				return
			}
		}
	}
}

func targetText(l *client.Link) string {
	switch {
	case l.Suspended:
		return l.Target + " (suspended)"
	case l.Dangling:
		return l.Target + " (deleted)"
	}
	return l.Target
}

func (a *app) linkShow() *cobra.Command {
	return a.apiCommand("show LINK", "Show which topic a link points to", func(ctx context.Context, s *connection, args []string) error {
		l, err := s.client.GetLink(ctx, args[0])
		if err != nil {
			return err
		}
		return s.print(l, [][2]any{{"link", l.Name}, {"topic", targetText(l)}, {"topic id", l.TopicID}, {"created", l.CreatedAt}})
	})
}

func (a *app) linkDelete() *cobra.Command {
	return a.apiCommand("delete LINK", "Delete a link, but not its topic", func(ctx context.Context, s *connection, args []string) error {
		err := s.client.DeleteLink(ctx, args[0])
		if err == nil {
			a.notifyAll(dependents.AfterUnlink(ctx, s.client, args[0], s.timeout/4))
		}
		return a.notifyOnSuccess(err, "deleted link %s", args[0])
	})
}
