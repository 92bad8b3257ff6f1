package cli

import (
	"log/slog"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/setting"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/local"
)

// serverConfig is the result of the flags, variables and files of serve. A start, a check and a reload all read it the
// same way.
type serverConfig struct {
	flags    *serveFlags
	options  ServerOptions
	declared []*resource
	// level is the minimum level of options.Logger.
	level   *slog.LevelVar
	sources setting.Sources
	// values holds the value of each flag as text, so that a reload can detect changes.
	values map[string]string
}

// loadServerConfig reads the configuration of serve after its flags have been parsed. It opens neither the data nor a
// port.
func (a *app) loadServerConfig(c *cobra.Command) (*serverConfig, error) {
	cfg := &serverConfig{flags: &a.serveFlags, level: new(slog.LevelVar), sources: setting.Sources{}, values: map[string]string{}}
	if err := a.loadSettings(c, cfg.flags, cfg.sources); err != nil {
		return nil, err
	}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) { cfg.values[f.Name] = f.Value.String() })
	return cfg, cfg.sources.Locate(a.resolve(c, cfg))
}

// resolve validates the flags and reads the files that they name.
func (a *app) resolve(c *cobra.Command, cfg *serverConfig) error {
	f, o := cfg.flags, &cfg.options
	global, err := configure(a.globals, a.LookupEnv)
	if err != nil {
		return err
	}
	o.Options = local.Options{
		Dir: f.data, Listen: f.listen, Token: global.token, TLS: f.tls, Insecure: f.insecure, Origins: f.origins, Hosts: f.hosts,
		DrainDelay: f.drainDelay.D, Version: a.version, SQSNoCooldown: f.sqsNoCooldown, ShareRecords: true,
	}
	if o.Logger, err = a.newLogger(f, cfg.level); err != nil {
		return err
	}
	if o.Retention, err = topics.ParseRetention(f.retention); err != nil {
		return exit.Usagef("--default-retention: %v", err)
	}
	if o.AWS, err = f.deployment(a.LookupEnv); err != nil {
		return err
	}
	if o.AWS != nil && !f.drainGiven {
		o.DrainDelay = awsDrainDelay
	}
	if o.Triggers, err = f.targets.options(c.Context(), a, f.region); err != nil {
		return err
	}
	if o.Tokens, err = a.declaredTokens(f.sections["tokens"], global.token); err != nil {
		return err
	}
	if o.Keys, err = readKeys(f.awsKeys); err != nil {
		return err
	}
	if cfg.declared, err = a.resources(f.sections); err != nil {
		return err
	}
	o.Review, o.Guard = reviewer(cfg.declared, o.Retention), guard(cfg.declared, o.Retention)
	return nil
}

func (a *app) newLogger(f *serveFlags, level *slog.LevelVar) (*slog.Logger, error) {
	if err := level.UnmarshalText([]byte(f.logLevel)); err != nil {
		return nil, exit.Usagef("--log-level: %q is not one of debug, info, warn, error", f.logLevel)
	}
	o := &slog.HandlerOptions{Level: level}
	switch f.logFormat {
	case "json":
		return slog.New(slog.NewJSONHandler(a.Stderr, o)), nil
	case "text":
		return slog.New(slog.NewTextHandler(a.Stderr, o)), nil
	}
	return nil, exit.Usagef("--log-format: %q is neither text nor json", f.logFormat)
}

// warnOfOverride warns that editing the file's token has no effect, because a variable overrides it.
func (cfg *serverConfig) warnOfOverride(logger *slog.Logger) {
	if name := cfg.flags.overriding; name != "" {
		logger.Warn("a variable overrides the token-file of the configuration file", "variable", name)
	}
}

// validate rejects the options that a start would reject before it opens the data.
func (o *ServerOptions) validate() error {
	config := o.Config()
	return config.Validate()
}
