// Package cli implements the spillway command line. It turns arguments and environment variables into calls of the
// packages that do the work, and their results into output, an error message and an exit code.
//
// This package only assembles and runs the commands. Each group of commands has a subpackage whose name ends in "cmd".
// The groups share package app (streams, global flags and the connection) and package render (tables and text). Tests
// that run whole commands belong here or in package main, because every test binary takes seconds to link.
//
// Results go to standard output, and everything else to standard error. Scripts parse the results, so their layout must
// not change. An error is a single line. Standard error and text results pass through package terminal, which filters
// control characters.
//
// The environment is read here and passed down. The first signal shuts a command down gracefully, and a second one
// exits immediately.
package cli

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/awscmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/backlogcmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/messagecmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/outboxcmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/statuscmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/topiccmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
)

// Program holds the process's arguments and streams, and the functions that access storage.
type Program struct {
	// Name is the name that the program was invoked with, and Args are its arguments.
	Name   string
	Args   []string
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	// LookupEnv is os.LookupEnv.
	LookupEnv func(string) (string, bool)
	// Start starts a server.
	Start servercmd.StartFunc
	// Check checks storage for fsck.
	Check servercmd.CheckFunc
	// ReadRecords reads storage for serve --check.
	ReadRecords servercmd.ReadRecordsFunc
}

// Main runs the program and returns its exit code.
func Main(p Program) int {
	p.Stderr = terminal.Filter(p.Stderr)
	env := &app.Env{
		Name: p.Name, Args: p.Args, Version: buildVersion(), LookupEnv: p.LookupEnv,
		Stdin: p.Stdin, Stdout: p.Stdout, Stderr: p.Stderr,
	}
	ctx, stop := env.Signals()
	defer stop()
	root := newRoot(env, p)
	root.SetArgs(p.Args)
	root.SetIn(p.Stdin)
	root.SetOut(p.Stdout)
	root.SetErr(p.Stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil || errors.Is(err, app.ErrReaderGone) {
		return int(exit.OK)
	}
	finished := exit.CodeOf(err) == exit.Partial || errors.As(err, new(*exit.ShutdownError))
	if cause := context.Cause(ctx); errors.Is(cause, exit.ErrInterrupted) && !finished {
		err = cause
	}
	code := exit.CodeOf(err)
	var usage *exit.UsageError
	if errors.As(err, &usage) && usage.Command == "" {
		usage.Command = cmd.CommandPath()
	}
	var silent *exit.SilentError
	if !errors.As(err, &silent) {
		endpoint := ""
		// These commands do not connect to --endpoint, so their errors must not mention it.
		direct := env.UsesDatabase || cmd.Flags().Changed("deploy") ||
			slices.Contains([]string{servercmd.ServeName, servercmd.HealthName, "deploy", "undeploy"}, cmd.Name())
		if c, err := app.Configure(env.Globals, p.LookupEnv); err == nil && !direct {
			endpoint = c.Endpoint
		}
		if wantsJSON(p.Args) {
			_ = app.WriteLine(p.Stderr, exit.JSON(err, endpoint))
		} else {
			env.Notify("%s", exit.Line(err, endpoint))
		}
	}
	return int(code)
}

// newRoot assembles all commands. Of the storage functions in p, each command gets only those that it uses.
func newRoot(env *app.Env, p Program) *cobra.Command {
	root := &cobra.Command{
		Use:   "spillway",
		Short: "A message queue and log with no brokers",
		Long: `Spillway is a message queue and log with no brokers to run.

Start a server with "spillway serve", or try one with "spillway demo".

Environment:
  SPILLWAY_ENDPOINT and SPILLWAY_AUTH set --endpoint and --auth. SPILLWAY_TOKEN holds the token itself, instead
  of --token-file. Flags of serve have variables too, such as SPILLWAY_TABLE for --table.
  Requests to an AWS API Gateway are signed with your AWS credentials.

Values:
  durations  90 (seconds), 30s, 5m, 2h or 7d; a topic's retention requires a unit
  sizes      4096 (bytes), 64KiB or 10MB
  times      2026-01-31T12:00:00Z, 2026-01-31 12:00 (local), 20260131, yesterday, a Unix time of 10 or 13
             digits, or a duration such as 2h for that long ago; commands print the time they understood

` + exit.Help,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	env.AddGlobalFlags(root)
	root.SetFlagErrorFunc(flagError)
	showDefaults(root)
	root.AddGroup(
		&cobra.Group{ID: "run", Title: "Run a server:"},
		&cobra.Group{ID: "messages", Title: "Send and receive:"},
		&cobra.Group{ID: "manage", Title: "Manage:"},
	)
	add := func(group string, commands ...*cobra.Command) {
		for _, c := range commands {
			if c.Args == nil {
				env.WithArgs(c)
			}
			c.GroupID = group
			root.AddCommand(c)
		}
	}
	add("run",
		servercmd.ServeCommand(env, p.Start, p.ReadRecords),
		servercmd.HealthCommand(env),
		servercmd.ResetCommand(env),
		servercmd.BackupCommand(env),
		servercmd.RestoreCommand(env),
		servercmd.FormatLevelCommand(env, p.ReadRecords),
		servercmd.ConsoleCommand(env),
		servercmd.DemoCommand(env, p.Start),
		servercmd.BenchCommand(env, p.Start),
		awscmd.DeployCommand(env),
		awscmd.UndeployCommand(env),
		awscmd.CostCommand(env),
	)
	add("messages",
		messagecmd.ProduceCommand(env),
		messagecmd.ConsumeCommand(env),
		messagecmd.ReadCommand(env),
		messagecmd.TailCommand(env),
		messagecmd.ExportCommand(env),
		messagecmd.ImportCommand(env),
		backlogcmd.PeekCommand(env),
		backlogcmd.PendingCommand(env),
		backlogcmd.DeadLettersCommand(env),
		backlogcmd.DelayedCommand(env),
	)
	topic := topiccmd.TopicCommand(env)
	topic.AddCommand(servercmd.TopicFilesCommand(env)) // it opens the storage, unlike the other subcommands
	add("manage",
		topic,
		topiccmd.LinkCommand(env),
		topiccmd.SubscriptionCommand(env),
		topiccmd.TriggerCommand(env),
		topiccmd.GroupCommand(env),
		topiccmd.ScheduleCommand(env),
		topiccmd.SegmentsCommand(env),
		statuscmd.EventsCommand(env),
		statuscmd.WhoamiCommand(env),
		statuscmd.ServersCommand(env),
		servercmd.DoctorCommand(env),
		servercmd.FsckCommand(env, p.Check),
		backlogcmd.RedriveCommand(env),
		backlogcmd.DiscardCommand(env),
		awscmd.SelftestCommand(env),
		outboxcmd.OutboxCommand(env),
	)
	add("manage", shortcuts(env)...)
	root.AddCommand(versionCommand(env), &cobra.Command{
		Use: "exit-codes", Short: "The exit codes and what they mean", Long: exit.Help,
	})
	app.AsGroup(root)
	versionFlag(env, root)
	addSynonyms(root)
	checkHelp(root)
	return root
}

// versionFlag adds --version as an alias of the version command.
func versionFlag(env *app.Env, root *cobra.Command) {
	wanted, run := root.Flags().Bool("version", false, "show the version of this program"), root.RunE
	root.RunE = func(c *cobra.Command, args []string) error {
		if *wanted {
			return versionCommand(env).RunE(c, args)
		}
		return run(c, args)
	}
}

// wantsJSON reports whether args contain --output json. It parses them separately, because the command's own parsing
// stops at the first invalid flag.
func wantsJSON(args []string) bool {
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.SetOutput(io.Discard)
	fs.ParseErrorsAllowlist.UnknownFlags = true
	output := fs.StringP("output", "o", "", "")
	_ = fs.Parse(args)
	return *output == app.OutputJSON
}
