// Package cli is the command line of Spillway: it turns arguments and environment into calls of the
// packages that do the work, and their outcome into output, one line of error and an exit code.
//
// Invariants: answers go to standard output, everything else to standard error; an error is one line;
// the environment is read here and nowhere else; a first signal shuts a command down gracefully, a
// second one ends it; standard error and the text of answers pass through package terminal, which
// filters control characters.
//
// Non-goals: no logic of its own beyond flags and printing.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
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
	"github.com/spillway-mq/spillway/pkg/client"
)

// Program is what the process gives to the command line.
type Program struct {
	// Name is how the program was called, Args are its arguments.
	Name   string
	Args   []string
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	// LookupEnv is os.LookupEnv.
	LookupEnv func(string) (string, bool)
	// Start starts a server.
	Start StartFunc
	// Check checks storage.
	Check CheckFunc
	// ReadRecords reads storage for serve --check.
	ReadRecords ReadRecordsFunc
}

// app is what the commands share.
type app struct {
	Program
	globals globals
	// serveFlags are kept here, and not in the closure of their command, because a reload parses them again.
	serveFlags serveFlags
	version    string
	// reloads is set once SIGHUP means a reload, which serve handles itself.
	reloads atomic.Bool
	// leaving, if set, is called before a second signal ends the process.
	leaving atomic.Pointer[func()]
}

// Main runs the program and gives its exit code.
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
		// What a server that starts, or a deployment, cannot reach is none of ours.
		if c, err := configure(a.globals, p.LookupEnv); err == nil && !slices.Contains([]string{serveName, "deploy", "undeploy"}, cmd.Name()) {
			endpoint = c.endpoint
		}
		if wantsJSON(p.Args) {
			_ = writeLine(p.Stderr, exit.JSON(err, endpoint))
		} else {
			a.say("%s", exit.Line(err, endpoint))
		}
	}
	return int(code)
}

// sameSignal is the time within which signals count as one: timeout(1) sends its signal to the process and to
// the process group.
const sameSignal = 100 * time.Millisecond

// signals gives a context that the first SIGINT, SIGTERM or SIGHUP ends; the second ends the process, but for a
// SIGHUP: a terminal that is closed sends several.
func (a *app) signals() (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.Background())
	got := make(chan os.Signal, 2)
	signal.Notify(got, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // as it is under nohup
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
			if s == syscall.SIGHUP || time.Since(first) < sameSignal {
				continue
			}
			_, _ = fmt.Fprintln(a.Stderr, "spillway: second signal received, exiting immediately")
			if leave := a.leaving.Load(); leave != nil {
				(*leave)()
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

Environment variables: SPILLWAY_ENDPOINT for --endpoint, SPILLWAY_TOKEN (the token itself) for --token-file,
SPILLWAY_AUTH for --auth; every flag of serve has one, as SPILLWAY_TABLE for --table.
Calls to an AWS API Gateway are signed with your AWS credentials.
Durations: 90 (seconds), 30s, 5m, 2h or 7d; a topic's retention needs the unit. Sizes: 4096 (bytes), 64KiB or 10MB.
Times: 2026-01-31T12:00:00Z, 2026-01-31 12:00 (local), 20260131, yesterday, a Unix time of 10 or 13 digits,
or how long ago: 2h. Commands print which time that is.

` + exit.Help,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	a.globals.timeout = units.NewDuration(defaultTimeout)
	f := root.PersistentFlags()
	f.StringVar(&a.globals.endpoint, "endpoint", "", "the server's `URL` (default "+defaultEndpoint+")")
	f.StringVar(&a.globals.auth, "auth", "", "authentication `method`: iam (AWS credentials), token, none or auto (default auto)")
	f.StringVar(&a.globals.tokenFile, "token-file", "", "`file` with the bearer token (or "+envTokenFile+")")
	f.StringVar(&a.globals.caFile, "ca-file", "", "PEM `file` with a private certificate authority to trust (or "+envCAFile+")")
	f.StringVarP(&a.globals.output, "output", "o", outputTable, "output `format`: json or table")
	f.Var(&a.globals.timeout, "timeout", "timeout of one call, and of waiting for a server that is away")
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
				a.takes(c)
			}
			c.GroupID = group
			root.AddCommand(c)
		}
	}
	add("run", a.serveCommand(), a.backupCommand(), a.restoreCommand(), a.deployCommand(), a.undeployCommand(), a.demoCommand(), a.benchCommand(), a.costCommand())
	add("messages", a.produceCommand(), a.consumeCommand(), a.readCommand(), a.tailCommand(), a.peekCommand(), a.delayedCommand(), a.exportCommand(), a.importCommand())
	add("manage", a.topicCommand(), a.linkCommand(), a.subscriptionCommand(), a.triggerCommand(), a.groupCommand(), a.scheduleCommand(), a.segmentsCommand(), a.eventsCommand(), a.doctorCommand(), a.fsckCommand())
	add("manage", a.redriveCommand())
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

// versionFlag makes --version do what the command version does.
func (a *app) versionFlag(root *cobra.Command) {
	wanted, run := root.Flags().Bool("version", false, "show the version of this program"), root.RunE
	root.RunE = func(c *cobra.Command, words []string) error {
		if *wanted {
			return a.versionCommand().RunE(c, words)
		}
		return run(c, words)
	}
}

// asGroup makes a command that only holds others say so in an error, not with its whole help and
// exit code 0, when none or a wrong one is named.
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

// within refuses a number outside lo..hi.
func within[N int | int64](flag string, got, lo, hi N) error {
	if got >= lo && got <= hi {
		return nil
	}
	return exit.Usagef("%s: must be %d to %d, not %d", flag, lo, hi, got)
}

// connection is a command's way to the server.
type connection struct {
	config
	client *client.Client
	out    io.Writer // standard output
}

// timed makes one or a few calls within --timeout.
func (s *connection) timed(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	return call(ctx)
}

// warn prints a warning that the server has sent with a successful response.
func (a *app) warn(text string) { a.say("warning: %s", printable(text)) }

func (a *app) connect(ctx context.Context) (*connection, error) {
	c, err := configure(a.globals, a.LookupEnv)
	if err != nil {
		return nil, err
	}
	c.warnings = a
	cl, err := c.newClient(ctx, a.version)
	if err != nil {
		return nil, err
	}
	return &connection{config: c, client: cl, out: a.Stdout}, nil
}
