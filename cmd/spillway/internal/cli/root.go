// Package cli implements the spillway command line. It turns arguments and environment variables into calls of the
// packages that do the work, and their results into output, an error message and an exit code.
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
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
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
	Start StartFunc
	// Check checks storage for fsck.
	Check CheckFunc
	// ReadRecords reads storage for serve --check.
	ReadRecords ReadRecordsFunc
}

// app is the state that all commands share.
type app struct {
	Program
	globals globals
	// serveFlags are kept here, and not in the closure of their command, because a reload parses them again.
	serveFlags serveFlags
	version    string
	// httpClient, if not nil, replaces the HTTP client of the SDK. Tests use it for in-memory connections.
	httpClient *http.Client
	// usesDatabase is set if the command works directly on PostgreSQL instead of calling a server.
	usesDatabase bool
	// reloads is set once serve handles SIGHUP itself, as a request to reload.
	reloads atomic.Bool
	// beforeExit, if set, is called before a second signal ends the process.
	beforeExit atomic.Pointer[func()]
}

// Main runs the program and returns its exit code.
func Main(p Program) int {
	p.Stderr = terminal.Filter(p.Stderr)
	a := &app{Program: p, version: buildVersion()}
	ctx, stop := a.signals()
	defer stop()
	root := a.root()
	root.SetArgs(p.Args)
	root.SetIn(p.Stdin)
	root.SetOut(p.Stdout)
	root.SetErr(p.Stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil || errors.Is(err, errReaderGone) {
		return int(exit.OK)
	}
	if cause := context.Cause(ctx); errors.Is(cause, exit.ErrInterrupted) && exit.CodeOf(err) != exit.Partial {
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
		direct := a.usesDatabase || cmd.Flags().Changed("deploy") || slices.Contains([]string{serveName, "deploy", "undeploy"}, cmd.Name())
		if c, err := configure(a.globals, p.LookupEnv); err == nil && !direct {
			endpoint = c.endpoint
		}
		if wantsJSON(p.Args) {
			_ = writeLine(p.Stderr, exit.JSON(err, endpoint))
		} else {
			a.notify("%s", exit.Line(err, endpoint))
		}
	}
	return int(code)
}

// duplicateSignalWindow is the interval within which signals count as one. timeout(1) signals both the process and its
// group.
const duplicateSignalWindow = 100 * time.Millisecond

// signals returns a context that the first SIGINT, SIGTERM or SIGHUP cancels. A second signal exits the process, unless
// it is SIGHUP, which a closing terminal sends several times.
func (a *app) signals() (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.Background())
	got := make(chan os.Signal, 2)
	signal.Notify(got, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		signal.Notify(got, syscall.SIGHUP)
	}
	go func() {
		var first time.Time
		for s := range got {
			if s == syscall.SIGHUP && a.reloads.Load() {
				continue
			}
			if first.IsZero() {
				first = time.Now()
				cancel(exit.ErrInterrupted)
			}
			if s == syscall.SIGHUP || time.Since(first) < duplicateSignalWindow {
				continue
			}
			_, _ = fmt.Fprintln(a.Stderr, "spillway: second signal received, exiting immediately")
			if cleanup := a.beforeExit.Load(); cleanup != nil {
				(*cleanup)()
			}
			os.Exit(int(exit.Interrupted))
		}
	}()
	return ctx, func() {
		signal.Stop(got)
		close(got)
		cancel(nil)
	}
}

func (a *app) root() *cobra.Command {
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
	a.globals.timeout = units.NewDuration(defaultTimeout)
	f := root.PersistentFlags()
	f.StringVar(&a.globals.endpoint, "endpoint", "",
		"the server's `URL`, or several separated by commas (default "+defaultEndpoint+")")
	f.StringVar(&a.globals.auth, "auth", "", "authentication `method`: iam or iam-lambda (AWS credentials), token, none or auto (default auto)")
	f.StringVar(&a.globals.tokenFile, "token-file", "", "`file` with the bearer token (or "+envTokenFile+")")
	f.StringVar(&a.globals.caFile, "ca-file", "", "PEM `file` with a private certificate authority to trust (or "+envCAFile+")")
	f.StringVarP(&a.globals.output, "output", "o", outputTable, "output `format`: json or table")
	f.Var(&a.globals.timeout, "timeout", "timeout of each request, and how long to wait for an unavailable server")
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
				a.withArgs(c)
			}
			c.GroupID = group
			root.AddCommand(c)
		}
	}
	add("run", a.serveCommand(), a.backupCommand(), a.restoreCommand(), a.formatLevelCommand(), a.deployCommand(), a.undeployCommand(),
		a.consoleCommand(), a.demoCommand(), a.benchCommand(), a.costCommand())
	add("messages", a.produceCommand(), a.consumeCommand(), a.readCommand(), a.tailCommand(),
		a.peekCommand(), a.pendingCommand(), a.deadLettersCommand(), a.delayedCommand(), a.exportCommand(), a.importCommand())
	add("manage", a.topicCommand(), a.linkCommand(), a.subscriptionCommand(), a.triggerCommand(), a.groupCommand(),
		a.scheduleCommand(), a.segmentsCommand(), a.eventsCommand(), a.doctorCommand(), a.fsckCommand(), a.redriveCommand(), a.discardCommand(),
		a.selftestCommand(), a.whoamiCommand(), a.serversCommand(), a.outboxCommand())
	add("manage", a.shortcuts()...)
	root.AddCommand(a.versionCommand(), &cobra.Command{
		Use: "exit-codes", Short: "The exit codes and what they mean", Long: exit.Help,
	})
	asGroup(root)
	a.versionFlag(root)
	addSynonyms(root)
	checkHelp(root)
	return root
}

// versionFlag adds --version as an alias of the version command.
func (a *app) versionFlag(root *cobra.Command) {
	wanted, run := root.Flags().Bool("version", false, "show the version of this program"), root.RunE
	root.RunE = func(c *cobra.Command, args []string) error {
		if *wanted {
			return a.versionCommand().RunE(c, args)
		}
		return run(c, args)
	}
}

// asGroup configures a command that only groups subcommands. An unknown subcommand, or a missing one below the root,
// becomes a usage error. By default cobra would print the help and exit with 0.
func asGroup(c *cobra.Command) *cobra.Command {
	c.Args = cobra.ArbitraryArgs
	c.RunE = func(c *cobra.Command, args []string) error {
		if len(args) == 0 {
			if c.HasParent() {
				c.SetOut(c.ErrOrStderr())
				_ = c.Help()
				return &exit.SilentError{Code: exit.Usage}
			}
			return c.Help()
		}
		return unknownCommand(c, args[0])
	}
	c.SuggestionsMinimumDistance = 2
	return c
}
