package outboxcmd

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/statuscmd"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server/outboxes"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/internal/store/pgoutbox"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// OutboxCommand returns `spillway outbox`.
func OutboxCommand(env *app.Env) *cobra.Command {
	c := app.AsGroup(&cobra.Command{
		Use:   "outbox",
		Short: "Send messages from an application's PostgreSQL transactions",
		Long: `An outbox is a table in your application's PostgreSQL database. SELECT spillway.enqueue('orders', 'body') adds a
row to it, and "spillway serve --outbox URL" sends that row exactly once if the transaction commits.

These commands connect to the application's database, not to a server. Other users of a machine can see a command
line, so omit a URL that has a password, and set ` + app.EnvOutbox + ` instead.`,
		Example: `  spillway outbox install postgres://owner@db.internal/shop --grant shop
  spillway outbox retry --topic shop.orders`,
	})
	c.AddCommand(outboxInstallCommand(env), outboxSQLCommand(env), outboxStatusCommand(env), outboxRejectedCommand(env),
		outboxRetryCommand(env), outboxDiscardCommand(env), outboxResumeCommand(env))
	return c
}

// databaseCommand returns a command that works on the outbox that its argument or SPILLWAY_OUTBOX names. Its connection has
// no client, and serves only for output and timeouts.
func databaseCommand(env *app.Env, name, short string, do func(context.Context, *app.Connection, *pgoutbox.DB) error) *cobra.Command {
	c := env.WithArgs(&cobra.Command{Use: name + " [URL]", Short: short, RunE: func(c *cobra.Command, args []string) error {
		global, err := app.Configure(env.Globals, env.LookupEnv)
		if err != nil {
			return err
		}
		source, url := app.EnvOutbox, app.Getenv(env.LookupEnv, app.EnvOutbox)
		if len(args) > 0 {
			source, url = "the argument", args[0]
		} else if url == "" {
			return exit.Usagef("missing argument URL: name the application's database, or set %s", app.EnvOutbox)
		}
		if _, err := strconv.ParseInt(url, 10, 64); err == nil && c.Flags().Lookup("id") != nil {
			return exit.Usagef("%s: must be a URL; to select a row, use --id %s", source, url)
		}
		if url, err = servercmd.OutboxURL(env, source, url); err != nil {
			return err
		}
		db, err := pgoutbox.Open(c.Context(), url)
		if err != nil {
			return err
		}
		defer db.Close()
		return do(c.Context(), &app.Connection{Config: global, Out: env.Stdout}, db)
	}})
	app.IgnoresFlag(c, "endpoint", "this command connects to the application's database")
	return c
}

// within returns the result of call, which has --timeout as its deadline.
func within[T any](ctx context.Context, s *app.Connection, call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	return call(ctx)
}

// withGrants adds the flags that grant access to an outbox.
func withGrants(c *cobra.Command, grants *pgoutbox.Grants) *cobra.Command {
	c.Flags().StringArrayVar(&grants.Enqueue, "grant", nil, "let this database `role` call spillway.enqueue, replace and cancel; may be repeated")
	c.Flags().StringArrayVar(&grants.Drain, "grant-drain", nil, "let this database `role` drain and manage the outbox; may be repeated")
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := app.RejectEmpty(c.Flags(), "grant", "grant-drain"); err != nil {
			return err
		}
		if slices.ContainsFunc(slices.Concat(grants.Enqueue, grants.Drain), app.MayContainPassword) {
			return exit.Usagef("--grant and --grant-drain take the name of a role, not a URL")
		}
		return run(c, args)
	}
	return c
}

func outboxInstallCommand(env *app.Env) *cobra.Command {
	var grants pgoutbox.Grants
	c := databaseCommand(env, "install", "Create or upgrade the outbox", func(ctx context.Context, s *app.Connection, db *pgoutbox.DB) error {
		changed, err := within(ctx, s, func(ctx context.Context) (bool, error) { return db.Install(ctx, grants) })
		if err != nil {
			return err
		}
		text := "the outbox in %s is up to date"
		if changed {
			text = "installed the outbox in %s"
		}
		if len(grants.Enqueue)+len(grants.Drain) > 0 {
			text += ", and the roles have access"
		}
		return s.PrintLine(map[string]any{"database": db.Name(), "changed": changed}, text, db.Name())
	})
	c.Long = `Create the outbox's tables and functions in the schema "spillway". The installing role needs no grant.
Running the command again upgrades the outbox, and keeps all rows and earlier grants. Upgrade the servers first.`
	return withGrants(c, &grants)
}

func outboxSQLCommand(env *app.Env) *cobra.Command {
	var grants pgoutbox.Grants
	var single, down bool
	c := withGrants(env.WithArgs(&cobra.Command{
		Use:   "sql",
		Short: "Print the SQL that creates, upgrades or removes the outbox, for a migration tool",
		Example: `  spillway outbox sql --grant shop > up.sql
  spillway outbox sql --down > down.sql`,
		RunE: func(*cobra.Command, []string) error {
			global, err := app.Configure(env.Globals, env.LookupEnv)
			if err != nil {
				return err
			}
			sql := pgoutbox.SQL() + pgoutbox.GrantSQL(grants)
			switch {
			case down && len(grants.Enqueue)+len(grants.Drain) > 0:
				return exit.Usagef("--down cannot be combined with --grant or --grant-drain")
			case down:
				sql = pgoutbox.UninstallSQL()
			case single:
				sql = pgoutbox.SingleStatement(sql)
			}
			return global.PrintResult(env.Stdout, map[string]string{"sql": sql}, func() string { return sql })
		},
	}), &grants)
	c.Flags().BoolVar(&single, "single-statement", false, "print one statement, for drivers such as asyncpg that cannot run several at once")
	c.Flags().BoolVar(&down, "down", false, "print one statement that removes the outbox, and fails if it has unsent rows")
	return c
}

// outboxStatus is the JSON output of `spillway outbox status`.
type outboxStatus struct {
	Database  string         `json:"database"`
	Backlog   int64          `json:"backlog"`
	OldestAge float64        `json:"oldest_age"`
	Rejected  int64          `json:"rejected"`
	Estimated bool           `json:"estimated,omitempty"`
	Problems  []wire.Problem `json:"problems,omitempty"`
}

func (st *outboxStatus) text() (text string) {
	for i := range st.Problems {
		text += render.ProblemSection(&st.Problems[i], "") + "\n"
	}
	rows := [][2]any{{"database", st.Database}, {"backlog", st.Backlog}, {"oldest", render.WholeSeconds(&st.OldestAge)}, {"rejected", st.Rejected}}
	if st.Estimated {
		rows = append(rows, [2]any{"note", "large counts are estimates"})
	}
	return text + render.RowsText(rows)
}

func outboxStatusCommand(env *app.Env) *cobra.Command {
	var check statuscmd.HealthCheck
	c := databaseCommand(env, "status", "Show an outbox's backlog and problems",
		func(ctx context.Context, s *app.Connection, db *pgoutbox.DB) error {
			state, err := within(ctx, s, db.State)
			if err != nil {
				return err
			}
			stats, err := within(ctx, s, db.Stats)
			if err != nil {
				return err
			}
			status := outboxStatus{
				Database: db.Name(), Backlog: stats.Backlog, OldestAge: stats.OldestAge.Seconds(), Rejected: stats.Rejected,
				Estimated: stats.Estimated, Problems: outboxes.Diagnose("The outbox", state, stats, ""),
			}
			check.AddProblems(status.Problems)
			return s.PrintResult(s.Out, status, status.text)
		})
	statuscmd.AddFailOn(env, c, &check)
	return c
}

func outboxResumeCommand(env *app.Env) *cobra.Command {
	var yes bool
	c := databaseCommand(env, "resume", "Resume an outbox that stopped after a failover or a restore",
		func(ctx context.Context, s *app.Connection, db *pgoutbox.DB) error {
			state, err := within(ctx, s, db.State)
			if err != nil {
				return err
			}
			active := &queue.Error{
				Op: "resume outbox", Subject: db.Name(), Kind: queue.KindConflict,
				Message: "it is not stopped: a server with matching storage drains it; to move it to other storage, stop that server first; " +
					"after a failover or a restore, try again in " + outboxdb.HeartbeatTTL.String(),
			}
			if state.Active {
				return active
			}
			if state.Stopped == "" {
				return s.PrintLine(map[string]bool{"resumed": false}, "the outbox in %s is not stopped", db.Name())
			}
			env.Notify("%s", render.Printable(state.Stopped))
			if !yes {
				if err := env.Confirm(ctx, fmt.Sprintf("resume the outbox in %s, although messages may be lost or repeated", db.Name())); err != nil {
					return err
				}
			}
			resumed, err := within(ctx, s, db.Resume)
			if err != nil {
				return err
			}
			if !resumed { // a server has sent a heartbeat in the meantime
				return active
			}
			return s.PrintLine(map[string]bool{"resumed": true}, "resumed the outbox in %s", db.Name())
		})
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}
