package topiccmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/pkg/client"
)

// LinkCommand returns `spillway link`.
func LinkCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "link", Aliases: []string{"links"}, Short: "Manage links: extra names for a topic that can be switched to another topic"})
	c.AddCommand(linkSet(env), linkList(env), linkShow(env), linkDelete(env))
	return c
}

func linkSet(env *app.Env) *cobra.Command {
	c := env.APICommand("set LINK TOPIC", "Create a link, or point it to another topic",
		func(ctx context.Context, s *app.Connection, args []string) error {
			previous, getErr := s.Client.GetLink(ctx, args[0])
			l, err := s.Client.SetLink(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			if getErr == nil && !previous.Dangling && previous.TopicID != l.TopicID {
				env.NotifyAll(leftBehind(ctx, s, previous.Target, l.Target))
			}
			return s.PrintLine(l, "link %s leads to topic %s", l.Name, l.Target)
		})
	c.Example = "  spillway link set orders orders.green"
	return c
}

func linkList(env *app.Env) *cobra.Command {
	var prefix string
	c := env.APICommand("list", "List links", func(ctx context.Context, s *app.Connection, _ []string) error {
		return app.PrintAll(s, app.ListLinks(ctx, s.Client, prefix), []string{"LINK", "TOPIC", "CREATED"}, func(l *client.Link) []any {
			return []any{l.Name, targetText(l), l.CreatedAt}
		})
	})
	c.Flags().StringVar(&prefix, "prefix", "", "list only links whose name has this prefix")
	return c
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

func linkShow(env *app.Env) *cobra.Command {
	return env.APICommand("show LINK", "Show which topic a link points to", func(ctx context.Context, s *app.Connection, args []string) error {
		l, err := s.Client.GetLink(ctx, args[0])
		if err != nil {
			return err
		}
		return s.Print(l, [][2]any{{"link", l.Name}, {"topic", targetText(l)}, {"topic id", l.TopicID}, {"created", l.CreatedAt}})
	})
}

func linkDelete(env *app.Env) *cobra.Command {
	return env.APICommand("delete LINK", "Delete a link, but not its topic", func(ctx context.Context, s *app.Connection, args []string) error {
		err := s.Client.DeleteLink(ctx, args[0])
		if err == nil {
			env.NotifyAll(dependents.AfterUnlink(ctx, s.Client, args[0], s.Timeout/4))
		}
		return env.NotifyOnSuccess(err, "deleted link %s", args[0])
	})
}
