package topiccmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/pkg/client"
)

// ScheduleCommand returns `spillway schedule`.
func ScheduleCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{Use: "schedule", Short: "Manage schedules, which produce a message at recurring times"})
	list := env.APICommand("list TOPIC", "List the schedules of a topic", func(ctx context.Context, s *app.Connection, args []string) error {
		return app.PrintAll(s, s.Client.ListSchedules(ctx, args[0]), []string{"SCHEDULE", "WHEN", "NEXT", "LAST", "ERROR"},
			func(item *client.Schedule) []any {
				return []any{item.Name, timingText(item), item.NextAt, item.LastAt, item.LastError}
			})
	})
	show := env.APICommand("show TOPIC SCHEDULE", "Show a schedule with its message",
		func(ctx context.Context, s *app.Connection, args []string) error {
			item, err := s.Client.GetSchedule(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			return printSchedule(s, item)
		})
	remove := env.APICommand("remove TOPIC SCHEDULE", "Remove a schedule, but not the messages it produced",
		func(ctx context.Context, s *app.Connection, args []string) error {
			return env.NotifyOnSuccess(s.Client.DeleteSchedule(ctx, args[0], args[1]), "removed schedule %s of topic %s", args[1], args[0])
		})
	remove.Aliases = []string{"delete"}
	c.AddCommand(addScheduleCommand(env), list, show, remove)
	return c
}

func addScheduleCommand(env *app.Env) *cobra.Command {
	var f resourceflag.Schedule
	var name string
	c := env.APICommand("add TOPIC [CRON]", "Add a schedule, or replace the one with the same --name",
		func(ctx context.Context, s *app.Connection, args []string) error {
			var cron *string
			if len(args) == 2 {
				cron = &args[1]
			}
			config, err := f.Config(cron)
			if err != nil {
				return err
			}
			item, err := s.Client.SetSchedule(ctx, args[0], cmp.Or(name, f.DefaultName(config)), config)
			if err != nil {
				return err
			}
			return s.PrintLine(item, "schedule %s of topic %s is set up: %s, next at %s", item.Name, args[0], timingText(item), item.NextAt)
		})
	c.Example = `  spillway schedule add orders '0 9 * * MON-FRI' --zone Europe/Berlin --body report
  spillway schedule add orders --interval 15m --name heartbeat`
	counted := c.Args
	c.Args = func(c *cobra.Command, args []string) error {
		switch {
		case len(args) > 2:
			return exit.Usagef("unexpected argument %q: put the cron expression in quotes", args[2])
		case len(args) > 0 && c.Flags().Changed("interval") == (len(args) == 2):
			return exit.Usagef("specify either a cron expression or --interval")
		}
		return counted(c, args)
	}
	fs := c.Flags()
	fs.StringVar(&name, "name", "", "`name` of the schedule (default: derived from the other arguments)")
	f.Register(fs)
	return c
}

func timingText(s *client.Schedule) string {
	if s.Interval != nil {
		return fmt.Sprint("every ", render.Seconds(s.Interval))
	}
	return s.Cron + " (" + s.Zone + ")"
}

func printSchedule(s *app.Connection, item *client.Schedule) error {
	m := &item.Message
	rows := [][2]any{{"schedule", item.Name}, {"topic", item.Topic}, {"when", timingText(item)}, {"next", item.NextAt}, {"last", item.LastAt}}
	for _, row := range [][2]string{
		{"last error", item.LastError},
		{"key", m.Key},
		{"key in base 64", m.KeyBase64},
		{"body", string(m.Body)},
		{"body in base 64", string(m.BodyBase64)},
	} {
		if row[1] != "" {
			rows = append(rows, [2]any{row[0], strconv.Quote(row[1])})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
		rows = append(rows, [2]any{"header", name + "=" + strconv.Quote(m.Headers[name])})
	}
	if m.TTL != nil {
		rows = append(rows, [2]any{"ttl", render.Seconds(m.TTL)})
	}
	return s.Print(item, rows)
}
