package servercmd

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/transport/accessaudit"
)

// reloadable are the flags that a reload applies. It also applies token-file and all sections of the file.
var reloadable = []string{"aws-keys", "cors-origin", "allow-host", "tls-cert", "tls-key", "log-level"}

// reloadSignals makes SIGHUP request a reload instead of a shutdown, even under nohup. Signals that arrive during the
// start or a reload are coalesced into one more reload. Windows never delivers SIGHUP.
func reloadSignals(env *app.Env) (_ <-chan os.Signal, stop func()) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGHUP)
	env.Reloads.Store(true)
	return signals, func() { signal.Stop(signals) }
}

// runningServer is a server with the configuration that it was started with.
type runningServer struct {
	*server.Server
	started *serverConfig
	// access has the tokens and keys in force.
	access server.Access
	// secrets are the secret files of the last configuration that was applied.
	secrets []*secretFile
	// The two kinds of reload fail separately, so that a new token does not hide an invalid configuration file.
	configFailure, secretFailure reloadFailure
	// api is the server's API without authentication.
	api http.Handler
	// declared has the declarations of the last valid file, which a reset applies.
	declared atomic.Pointer[reconcile.Declarations]
}

// newRunningServer returns the state of a server that is about to start.
func newRunningServer(cfg *serverConfig) *runningServer {
	s := &runningServer{started: cfg, access: cfg.options.Config().Access}
	s.watchSecrets(cfg)
	s.declared.Store(&cfg.declared)
	return s
}

// reload reads and applies the configuration, and logs the result. An invalid file changes nothing. If a valid file's
// declarations conflict with the data, its other settings are still applied, because nothing in the data may block
// revoking a token.
func reload(ctx context.Context, env *app.Env, s *runningServer) {
	logger := s.started.options.Logger
	next, err := reloadServerConfig(ctx, env)
	var conflict error
	if err == nil {
		conflict, err = s.replaceSettings(ctx, next)
		err = next.sources.Locate(err)
	}
	if err != nil {
		s.configFailure.set("The configuration could not be reloaded, so the previous settings, tokens and keys are still in force.", err)
		logger.Error("reload failed; nothing was changed", "error", exit.Line(err, ""))
		return
	}
	s.started.level.Set(next.level.Level())
	next.warnAboutOverride(logger)
	if conflict != nil {
		s.configFailure.set("The last reload applied no declarations, because they conflict with the data. That would also stop the next start.", conflict)
		logger.Error("reload is incomplete: tokens, keys and other settings were replaced, but the declarations were not applied; "+
			"resolve this error and reload again, because it would also stop the next start", "error", exit.Line(conflict, ""))
		return
	}
	if err := s.apply(ctx, next.declared, s.api, logger); err != nil {
		s.configFailure.set("The last reload applied only some of the declarations.", err)
		logger.Error("reload is incomplete: tokens and keys were replaced, but not all declarations were applied; reload again", "error",
			exit.Line(err, ""))
		return
	}
	s.configFailure.clear()
	tokens := len(next.options.Tokens)
	if next.options.Token != "" {
		tokens++
	}
	logger.Info("reloaded", "tokens", tokens, "keys", len(next.options.Keys), "declarations", len(next.declared))
}

// apply applies declarations through the handler of Prepare. A server without a configuration file leaves the record of the
// declared settings to the servers that have one.
func (s *runningServer) apply(ctx context.Context, declared reconcile.Declarations, api http.Handler, logger *slog.Logger) error {
	stored, hasRecords := api.(server.ConfigAPI)
	if !hasRecords || s.started.flags.config == "" {
		return declared.Apply(ctx, api, logger)
	}
	return declared.ApplyAndRecord(ctx, api, stored.Records(), s.started.options.reconcileOptions(), logger)
}

// reloadServerConfig parses the command line again into new flags, because the original flags also hold the values of
// the old file.
func reloadServerConfig(ctx context.Context, env *app.Env) (*serverConfig, error) {
	fresh := env.WithoutFlags()
	c, f := newServeParser(fresh)
	_, args, err := c.Root().Find(env.Args)
	if err != nil {
		return nil, err
	}
	if err := c.ParseFlags(args); err != nil {
		return nil, err
	}
	c.SetContext(ctx)
	return loadServerConfig(fresh, c, f)
}

// newServeParser returns a command that only parses: the global flags into env, and those of serve into the result.
func newServeParser(env *app.Env) (*cobra.Command, *serveFlags) {
	root := new(cobra.Command)
	env.AddGlobalFlags(root)
	c := &cobra.Command{Use: serveName}
	root.AddCommand(c)
	f := new(serveFlags)
	f.register(c.Flags())
	return c, f
}

// replaceSettings validates the next configuration against the data, and then replaces the server's tokens and keys.
// conflict is the reason why the declarations cannot be applied to the data. If err is not nil, nothing has changed.
func (s *runningServer) replaceSettings(ctx context.Context, next *serverConfig) (conflict, err error) {
	running := &s.started.options
	if err := next.options.validate(); err != nil {
		return nil, err
	}
	// Log this before the dry run, because it may explain a failure: a new trigger cannot use a new trigger-command.
	if names := s.started.needRestart(next); len(names) > 0 {
		running.Logger.Warn("these settings have changed, but take effect only after a restart", "settings", strings.Join(names, ", "))
	}
	conflict = next.declared.DryRun(ctx, s.Records(), running.reconcileOptions(), nil)
	if errors.Is(conflict, reconcile.ErrAppliesOnce) {
		return nil, conflict
	}
	if conflict != nil {
		if err := next.declared.ValidateEntries(ctx, s.Records(), running.reconcileOptions()); err != nil {
			return nil, err
		}
	}
	// Reload waits for a reset in progress. With this order, no reset that has read the previous declarations can finish
	// after the new ones have been applied.
	previous := s.declared.Swap(&next.declared)
	access := next.options.Config().Access
	err = s.Reload(access, next.declared.Reviewer(running.Retention), next.declared.Guard(running.Retention))
	if err != nil {
		s.declared.Store(previous)
		return conflict, err
	}
	accessaudit.LogChanges(ctx, running.Logger, audited(s.access), audited(access))
	s.access = access
	s.watchSecrets(next)
	s.secretFailure.clear()
	return conflict, nil
}

// needRestart returns the names of the changed settings that a reload does not apply. It omits their values, which may
// contain secrets.
func (cfg *serverConfig) needRestart(next *serverConfig) (names []string) {
	switchesTLS := (cfg.options.TLS == server.TLS{}) != (next.options.TLS == server.TLS{})
	for _, name := range slices.Sorted(maps.Keys(next.values)) {
		applies := slices.Contains(reloadable, name) && (!switchesTLS || !strings.HasPrefix(name, "tls-"))
		if !applies && cfg.values[name] != next.values[name] {
			names = append(names, name)
		}
	}
	return names
}
