package cli

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

func (a *app) scheduleCommand() *cobra.Command {
	c := asGroup(&cobra.Command{Use: "schedule", Short: "Manage schedules, which produce a message at recurring times"})
	list := a.apiCommand("list TOPIC", "List the schedules of a topic", func(ctx context.Context, s *connection, args []string) error {
		return printAll(s, s.client.ListSchedules(ctx, args[0]), []string{"SCHEDULE", "WHEN", "NEXT", "LAST", "ERROR"}, func(item *client.Schedule) []any {
			return []any{item.Name, timingText(item), item.NextAt, item.LastAt, item.LastError}
		})
	})
	show := a.apiCommand("show TOPIC SCHEDULE", "Show a schedule with its message",
		func(ctx context.Context, s *connection, args []string) error {
			return s.printSchedule(s.client.GetSchedule(ctx, args[0], args[1]))
		})
	remove := a.apiCommand("remove TOPIC SCHEDULE", "Remove a schedule, but not the messages it produced",
		func(ctx context.Context, s *connection, args []string) error {
			return a.notifyOnSuccess(s.client.DeleteSchedule(ctx, args[0], args[1]), "removed schedule %s of topic %s", args[1], args[0])
		})
	remove.Aliases = []string{"delete"}
	c.AddCommand(a.addScheduleCommand(), list, show, remove)
	return c
}

// scheduleFlags are the settings of a schedule besides its name and its cron expression.
type scheduleFlags struct {
	zone, key, body string
	headers         []string
	interval, ttl   units.Duration
}

func (f *scheduleFlags) register(fs *pflag.FlagSet) {
	fs.Var(&f.interval, "interval", "time between messages, instead of CRON")
	fs.StringVar(&f.zone, "zone", "", "time `zone` of CRON, such as Europe/Berlin (default UTC)")
	fs.StringVar(&f.body, "body", "", "`text` of the message")
	fs.StringVar(&f.key, "key", "", "`key` of the message")
	fs.StringArrayVar(&f.headers, "header", nil, "header of the message, as `name=value`; may be repeated")
	fs.Var(&f.ttl, "ttl", "time to live of each message")
}

// config returns the schedule's config. It uses --interval if cron is nil.
func (f *scheduleFlags) config(cron *string) (c client.ScheduleConfig, err error) {
	c.Zone, c.Message.Key, c.Message.Body = f.zone, f.key, []byte(f.body)
	if f.ttl.D != 0 {
		c.Message.TTL = client.Seconds(f.ttl.D)
	}
	if cron != nil {
		c.Cron = *cron
	} else {
		c.Interval = client.Seconds(f.interval.D)
	}
	c.Message.Headers, err = pairs("--header", f.headers)
	return c, err
}

func (a *app) addScheduleCommand() *cobra.Command {
	var f scheduleFlags
	var name string
	c := a.apiCommand("add TOPIC [CRON]", "Add a schedule, or replace the one with the same --name",
		func(ctx context.Context, s *connection, args []string) error {
			var cron *string
			if len(args) == 2 {
				cron = &args[1]
			}
			config, err := f.config(cron)
			if err != nil {
				return err
			}
			// The default name is a hash of the arguments, so that repeating the command does not add a second schedule.
			sum := sha256.Sum256(fmt.Appendf(nil, "%q %d %d %q",
				[]string{config.Cron, f.zone, f.key, f.body}, f.interval.D, f.ttl.D, config.Message.Headers))
			return s.printSchedule(s.client.SetSchedule(ctx, args[0], cmp.Or(name, fmt.Sprintf("schedule-%x", sum[:6])), config))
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
	f.register(fs)
	return c
}

func timingText(s *client.Schedule) string {
	if s.Interval != nil {
		return fmt.Sprint("every ", seconds(s.Interval))
	}
	return s.Cron + " (" + s.Zone + ")"
}

func (s *connection) printSchedule(item *client.Schedule, err error) error {
	if err != nil {
		return err
	}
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
		rows = append(rows, [2]any{"ttl", seconds(m.TTL)})
	}
	return s.print(item, rows)
}
