package app

import (
	"context"
	"io"
	"net/http"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/watchdog"
	"github.com/spillway-mq/spillway/internal/config/exit"
)

// Env is the state that all commands share.
type Env struct {
	// Name is the name that the program was invoked with, and Args are its arguments.
	Name   string
	Args   []string
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	// LookupEnv is os.LookupEnv.
	LookupEnv func(string) (string, bool)
	Globals   Globals
	Version   string
	// HTTPClient, if not nil, replaces the HTTP client of the SDK. Tests use it for in-memory connections.
	HTTPClient *http.Client
	// Watchdog guards the shell commands that this process runs. It may be nil.
	Watchdog *watchdog.Client
	// Reloads is set once serve handles SIGHUP itself, as a request to reload.
	Reloads atomic.Bool
	// BeforeExit, if set, is called before a second signal ends the process.
	BeforeExit atomic.Pointer[func()]
}

// WithoutFlags returns a new Env for the same process, into which the command line can be parsed again.
func (env *Env) WithoutFlags() *Env {
	return &Env{
		Name: env.Name, Args: env.Args, Version: env.Version, LookupEnv: env.LookupEnv,
		Stdin: env.Stdin, Stdout: env.Stdout, Stderr: env.Stderr, Watchdog: env.Watchdog,
	}
}

// duplicateSignalWindow is the interval within which signals count as one. timeout(1) signals both the process and its
// group.
const duplicateSignalWindow = 100 * time.Millisecond

// Signals returns a context that the first SIGINT, SIGTERM or SIGHUP cancels. A second signal exits the process, unless
// it is SIGHUP, which a closing terminal sends several times.
func (env *Env) Signals() (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.Background())
	got := make(chan os.Signal, 2)
	signal.Notify(got, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		signal.Notify(got, syscall.SIGHUP)
	}
	go func() {
		var first time.Time
		for s := range got {
			if s == syscall.SIGHUP && env.Reloads.Load() {
				continue
			}
			if first.IsZero() {
				first = time.Now()
				cancel(exit.ErrInterrupted)
			}
			if s == syscall.SIGHUP || time.Since(first) < duplicateSignalWindow {
				continue
			}
			env.Notify("second signal received, exiting immediately")
			if cleanup := env.BeforeExit.Load(); cleanup != nil {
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
