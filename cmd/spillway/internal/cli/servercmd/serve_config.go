package servercmd

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/command"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/transport/accessaudit"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// serverConfig is the result of the flags, variables and files of serve. A start, a check and a reload all read it the
// same way.
type serverConfig struct {
	flags    *serveFlags
	options  ServerOptions
	declared reconcile.Declarations
	// tokenFiles has the file of each token that has one, by the token's name or accessaudit.UnnamedToken.
	tokenFiles map[string]string
	// level is the minimum level of options.Logger.
	level   *slog.LevelVar
	sources setting.Sources
	// values holds the value of each flag as text, so that a reload can detect changes.
	values map[string]string
}

// loadServerConfig reads the configuration of serve after its flags have been parsed. It opens neither the data nor a
// port.
func loadServerConfig(env *app.Env, c *cobra.Command, f *serveFlags) (*serverConfig, error) {
	cfg := &serverConfig{flags: f, level: new(slog.LevelVar), sources: setting.Sources{}, values: map[string]string{}}
	if err := loadSettings(env, c, cfg.flags, cfg.sources); err != nil {
		return nil, err
	}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) { cfg.values[f.Name] = f.Value.String() })
	return cfg, cfg.sources.Locate(resolveServerConfig(env, c, cfg))
}

// loadSettings sets the flags that are not on the command line from the environment, and then from the configuration
// file.
func loadSettings(env *app.Env, c *cobra.Command, f *serveFlags, sources setting.Sources) error {
	fs := pflag.NewFlagSet(serveName, pflag.ContinueOnError)
	c.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		if flag.Name != "help" && flag.Name != "config" && flag.Name != "check" {
			fs.AddFlag(flag)
		}
	})
	if err := sources.FromEnvironment(fs, env.LookupEnv); err != nil {
		return err
	}
	f.storageNamed = fs.Changed("data") || fs.Changed("aws") || fs.Changed("postgres")
	token := *c.Flag("token-file") // handled separately: it has two variables, which configure reads
	token.Changed = token.Changed || app.Getenv(env.LookupEnv, app.EnvToken)+app.Getenv(env.LookupEnv, app.EnvTokenFile) != ""
	fs.AddFlag(&token)
	f.config = cmp.Or(f.config, app.Getenv(env.LookupEnv, setting.Variable("config")))
	if f.config != "" {
		file, err := setting.Read(f.config)
		if err != nil {
			return err
		}
		if f.sections, err = sources.FromFile(fs, file, append([]string{"tokens"}, reconcile.Sections()...)...); err != nil {
			return err
		}
		if !c.Flag("token-file").Changed {
			f.overriding = overridingToken(env, file)
		}
	}
	f.dataNamed = fs.Changed("data")
	if keys := fs.Lookup("aws-keys"); keys.Changed && keys.Value.String() == "" { // an unset shell variable must not disable authentication
		return exit.Usagef("--aws-keys: is empty")
	}
	return nil
}

// overridingToken returns the name of the variable that overrides the file's token-file, or "" if none does.
func overridingToken(env *app.Env, file setting.Entry) string {
	entries, _ := file.Entries() // cannot fail: loadSettings has already read them
	for _, name := range []string{app.EnvToken, app.EnvTokenFile} {
		if app.Getenv(env.LookupEnv, name) != "" && slices.ContainsFunc(entries, func(e setting.Entry) bool { return e.Key == "token-file" }) {
			return name
		}
	}
	return ""
}

// resolveServerConfig validates the flags and reads the files that they name.
func resolveServerConfig(env *app.Env, c *cobra.Command, cfg *serverConfig) error {
	f, o := cfg.flags, &cfg.options
	global, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	if err := f.validateDurations(); err != nil {
		return err
	}
	o.Options = local.Options{
		Dir: f.data, Listen: f.listen, Token: global.Token, TLS: f.tls, Insecure: f.insecure, Origins: f.origins, Hosts: f.hosts,
		DrainDelay: f.drainDelay.D, Version: env.Version, SQSNoCooldown: f.sqsNoCooldown, ShareRecords: true,
		ProducerLinger: f.producerLinger.D, CommitInterval: f.commitInterval.D, Console: f.console, AWSAccount: f.awsAccount,
	}
	o.TestMode = f.testMode
	o.AdvertiseURL, o.NoOwnership = f.advertiseURL, !f.ownership
	o.PublicURL = f.publicURL
	if o.TrustedProxies, err = target.ParseNetworks(f.trustedProxies); err != nil {
		return exit.Usagef("--trusted-proxy: %w", err)
	}
	if f.pprof {
		o.Pprof = newPprofHandler()
	}
	if o.Logger, err = newLogger(env, f, cfg.level); err != nil {
		return err
	}
	if o.Retention, err = topics.ParseRetention(f.retention); err != nil {
		return exit.Usagef("--default-retention: %v", err)
	}
	if o.MaxBacklogBytes, err = topics.ParseMaxBacklog(f.maxBacklog); err != nil {
		return exit.Usagef("--default-max-backlog-bytes: %v", err)
	}
	f.storage.UsesBackup = f.backup.to != ""
	storage := f.storage.Select(c.Flags(), cfg.sources, env.LookupEnv)
	if err := f.backup.validate(storage, f.testMode); err != nil {
		return err
	}
	if o.Shared, err = storage.Resolve(); err != nil {
		return err
	}
	if o.Backup, err = f.backup.options(storage); err != nil {
		return err
	}
	if f.diskReserve.Given {
		if o.Shared != nil {
			return exit.Usagef("--disk-reserve: applies only to a data folder")
		}
		o.DiskReserve = cmp.Or(f.diskReserve.Bytes, -1)
	}
	if f.memoryLimit.Given && f.memoryLimit.Bytes < minMemoryLimit {
		return exit.Usagef("--memory-limit: must be at least %dMiB, not %d bytes", minMemoryLimit>>20, f.memoryLimit.Bytes)
	}
	o.MemoryLimit = f.memoryLimit.Bytes
	if !c.Flags().Changed("drain-delay") {
		o.DrainDelay = o.defaultDrainDelay()
	}
	if o.Outboxes, err = resolveOutboxes(env, c.Flags(), cfg); err != nil {
		return err
	}
	if err := o.validateTestMode(); err != nil {
		return err
	}
	credentials := credentialVariables(o.UsesPostgres() || len(o.Outboxes.URLs) > 0)
	fileEnv := env.FlagEnvironment()
	fileEnv.LookupEnv = func(name string) (string, bool) { // the file takes only secrets from variables
		credentials = append(credentials, name)
		return env.LookupEnv(name)
	}
	o.Tokens, cfg.tokenFiles, err = reconcile.ReadTokens(fileEnv, f.sections["tokens"], global.Token, "--token-file or "+app.EnvToken)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(f.sections["tokens"], func(e setting.Entry) bool { return e.Key == accessaudit.UnnamedToken }); i >= 0 {
		return f.sections["tokens"][i].Errorf("this name is reserved for the top-level token")
	}
	if file := global.TokenFile(); file != "" {
		cfg.tokenFiles[accessaudit.UnnamedToken] = file
	}
	if o.Keys, err = readKeys(f.awsKeys); err != nil {
		return err
	}
	account := reconcile.Account{ID: f.awsAccount, Region: f.awsRegion, NoGuards: f.testMode}
	if cfg.declared, err = reconcile.Read(fileEnv, f.sections, account, nil); err != nil {
		return err
	}
	if o.Triggers, err = f.targets.options(c.Context(), env, o, credentials); err != nil {
		return err
	}
	if o.TestMode { // checks and reloads validate targets without the server
		o.Triggers = server.TestModeTriggers(o.Triggers)
	}
	o.Review = cfg.declared.Reviewer(o.Retention)
	o.Guard = cfg.declared.Guard(o.Retention)
	return nil
}

// validateDurations repeats checks of server.Config, so that the error names the flag instead of the field.
func (f *serveFlags) validateDurations() error {
	return cmp.Or(
		app.CheckDuration("--drain-delay", f.drainDelay.D, server.MaxDrainDelay),
		app.CheckDuration("--producer-linger", f.producerLinger.D, wire.MaxLinger),
		app.CheckDuration("--commit-interval", f.commitInterval.D, server.MaxCommitInterval),
	)
}

func readKeys(file string) (keys sqsauth.Keys, _ error) {
	if file == "" {
		return nil, nil
	}
	text, err := os.ReadFile(file)
	if err == nil {
		keys, err = sqsauth.Parse(file, string(text))
	}
	if err != nil {
		return nil, exit.Usagef("--aws-keys: %v", err)
	}
	return keys, nil
}

// defaultDrainDelay gives a load balancer time to notice a shutdown. A server on PostgreSQL that listens on loopback is
// usually a developer's, and stops at once.
func (o *ServerOptions) defaultDrainDelay() time.Duration {
	host, _, _ := net.SplitHostPort(o.Listen) // validate reports a malformed address
	if o.Shared == nil || o.UsesPostgres() && server.IsLoopback(host) {
		return 0
	}
	return SharedDrainDelay
}

func newLogger(env *app.Env, f *serveFlags, level *slog.LevelVar) (*slog.Logger, error) {
	if err := level.UnmarshalText([]byte(f.logLevel)); err != nil {
		return nil, exit.Usagef("--log-level: %q is not one of debug, info, warn, error", f.logLevel)
	}
	o := &slog.HandlerOptions{Level: level}
	switch f.logFormat {
	case "json":
		return auditlog.NewLogger(slog.NewJSONHandler(env.Stderr, o)), nil
	case "text":
		return auditlog.NewLogger(slog.NewTextHandler(env.Stderr, o)), nil
	}
	return nil, exit.Usagef("--log-format: %q is neither text nor json", f.logFormat)
}

// warnAboutOverride warns that editing the file's token has no effect, because a variable overrides it.
func (cfg *serverConfig) warnAboutOverride(logger *slog.Logger) {
	if name := cfg.flags.overriding; name != "" {
		logger.Warn("a variable overrides the token-file of the configuration file", "variable", name)
	}
}

// validate rejects the options that a start would reject before it opens the data.
func (o *ServerOptions) validate() error {
	config := o.Config()
	return config.Validate()
}

func (o *ServerOptions) reconcileOptions() reconcile.Options {
	return reconcile.Options{Retention: o.Retention, MaxBacklogBytes: o.MaxBacklogBytes, Triggers: o.Triggers}
}

// targetFlags control which targets the triggers of a server may call.
type targetFlags struct {
	allow, commands []string
	// passed are the variables with credentials that commands inherit.
	passed         []string
	referenceURL   string
	certificateURL string
	// api is no flag. It calls the server in-process, and is set before any trigger runs.
	api *client.Client
}

func (f *targetFlags) register(fs *pflag.FlagSet) {
	fs.StringSliceVar(&f.allow, "webhook-allow", nil,
		"private `network` that webhooks may reach, including over plain HTTP: 10.0.0.0/8, an address, or localhost; may be repeated")
	fs.StringArrayVar(&f.commands, "trigger-command", nil, "shell command that triggers may run by name, as `name=command`; may be repeated")
	fs.StringSliceVar(&f.passed, "trigger-command-env", nil,
		"`variable` with a credential of the server, such as AWS_SECRET_ACCESS_KEY, that trigger commands inherit nevertheless; may be repeated")
	fs.StringVar(&f.referenceURL, "reference-url", "",
		"`URL` at which trigger targets reach this server to fetch large bodies (default: --public-url, or else the listen address)")
	fs.StringVar(&f.certificateURL, "sns-certificate-url", "",
		"base `URL` at which SNS subscribers reach this server to fetch its signing certificate "+
			"(default: --public-url, or else the address that Subscribe used)")
}

func checkBaseURL(flag, value string) error {
	if u, err := url.Parse(value); value != "" && (err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https") {
		return exit.Usagef("%s: %q is not a URL such as %s", flag, value, app.DefaultEndpoint)
	}
	return nil
}

func (f *targetFlags) options(ctx context.Context, env *app.Env, serving *ServerOptions, credentials []string) (o target.Options, err error) {
	if o.Allow, err = target.ParseNetworks(f.allow); err != nil {
		return o, exit.Usagef("--webhook-allow: %w", err)
	}
	if err := cmp.Or(checkBaseURL("--reference-url", f.referenceURL), checkBaseURL("--sns-certificate-url", f.certificateURL)); err != nil {
		return o, err
	}
	o.SNSCertificateURL = f.certificateURL
	lines, err := setting.Pairs("--trigger-command", f.commands)
	if err != nil {
		return o, err
	}
	o.BaseURL, o.Commands = f.referenceURL, make(map[string]target.Command)
	if slices.ContainsFunc(f.passed, func(name string) bool { return strings.Contains(name, "=") }) {
		return o, exit.Usagef("--trigger-command-env: takes only the name of a variable; set its value in the server's environment")
	}
	environ := commandEnvironment(os.Environ(), credentials, f.passed)
	var all []*command.Command
	for name, line := range lines {
		if queue.ValidateSubscriptionName("", name) != nil || strings.TrimSpace(line) == "" { // an empty command succeeds, and would acknowledge every message
			return o, exit.Usagef("--trigger-command: needs a name and a command, as in resize=./resize.sh")
		}
		c := &command.Command{
			Shell: app.Shell(), Line: line, Environ: environ, Stdout: env.Stdout, Stderr: terminal.Unfiltered(env.Stderr), Watchdog: env.Watchdog,
			API: func() *client.Client { return f.api }, Stopping: ctx.Done(),
		}
		o.Commands[name], all = c.Deliver, append(all, c)
	}
	env.BeforeExit.Store(new(func() {
		for _, c := range all {
			c.Terminate()
		}
	}))
	var region string
	if serving.Shared != nil {
		region = serving.Shared.Bucket.Region
	}
	o.Lambda = sync.OnceValues(func() (*invoke.Client, error) {
		getenv := func(name string) string { return app.Getenv(env.LookupEnv, name) }
		if serving.TestMode {
			return emulatorClient(getenv), nil
		}
		config, err := cloud.Load(ctx, region)
		return invoke.New(config, invoke.Endpoint(getenv)), err
	})
	return o, nil
}
