package backupcmd

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
)

// stackRestore is `spillway restore --stack`.
type stackRestore struct {
	env *app.Env
	// fs also has the flags that a restore of a backup shares, such as --time.
	fs                  *pflag.FlagSet
	stack, table        string
	cancel, dryRun, yes bool
}

// stackOnlyFlags need --stack, and sharedRestoreFlags apply to a stack and to a backup.
var (
	stackOnlyFlags     = []string{"table", "cancel", "dry-run", "yes"}
	sharedRestoreFlags = []string{"time", "region", "allow-missing", "progress", "no-progress"}
)

// withStackRestore makes c restore a stack instead of a backup if --stack is given.
func withStackRestore(env *app.Env, c *cobra.Command) *cobra.Command {
	s := &stackRestore{env: env, fs: c.Flags()}
	s.fs.StringVar(&s.stack, "stack", "", "`name` of the CloudFormation stack to restore, instead of a BACKUP")
	s.fs.StringVar(&s.table, "table", "", "instead of --time, the `name` of an existing table to switch to, such as the old table of a restore")
	s.fs.BoolVar(&s.cancel, "cancel", false, "give up an unfinished restore that has not switched the stack yet")
	s.fs.BoolVar(&s.dryRun, "dry-run", false, "check the stack and its restore windows, and change nothing")
	s.fs.BoolVarP(&s.yes, "yes", "y", false, "do not ask for confirmation")
	applyConfig, restoreBackup := c.PreRunE, c.RunE
	c.PreRunE = func(c *cobra.Command, args []string) error {
		if err := s.validate(c, args); err != nil {
			return err
		}
		return applyConfig(c, args)
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if s.stack == "" {
			return restoreBackup(c, args)
		}
		return s.run(c.Context())
	}
	return c
}

func (s *stackRestore) validate(c *cobra.Command, args []string) (err error) {
	switch given := s.fs.Changed("stack"); {
	case !given && len(args) == 0:
		return exit.Usagef("missing argument BACKUP; on AWS, name the stack with --stack")
	case !given:
		return app.RejectFlags(s.fs, "only with --stack", stackOnlyFlags...)
	case s.stack == "":
		return exit.Usagef("--stack: is empty")
	case len(args) > 0:
		return exit.Usagef("--stack: cannot be used with a BACKUP")
	}
	if err := s.validateTarget(); err != nil {
		return err
	}
	allowed := slices.Concat([]string{"stack"}, stackOnlyFlags, sharedRestoreFlags)
	c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && !slices.Contains(allowed, f.Name) {
			err = exit.Usagef("--%s: cannot be used with --stack", f.Name)
		}
	})
	return err
}

// validateTarget requires exactly one of --time, --table and --cancel.
func (s *stackRestore) validateTarget() error {
	switch {
	case s.cancel:
		return app.RejectFlags(s.fs, "cannot be used with --cancel", "time", "table", "allow-missing")
	case s.fs.Changed("table") && s.fs.Changed("time"):
		return exit.Usagef("--table: cannot be used with --time")
	case !s.fs.Changed("table") && !s.fs.Changed("time"):
		return exit.Usagef("--time: required with --stack; choose a time before the loss")
	}
	return app.RejectEmpty(s.fs, "table")
}

func (s *stackRestore) run(ctx context.Context) error {
	config, err := app.Configure(s.env.Globals, s.env.LookupEnv)
	if err != nil {
		return err
	}
	at, err := s.restoreTime(time.Now())
	if err != nil {
		return err
	}
	restorer, err := s.newRestorer(ctx)
	if err != nil {
		return err
	}
	do := restorer.Restore
	if s.cancel {
		do = restorer.Cancel
	}
	result, err := do(ctx, restore.Options{
		Stack: s.stack, Time: at, Table: s.table, AllowMissing: s.isSet("allow-missing"),
		DryRun: s.dryRun, Confirm: s.confirm,
	})
	if result == nil {
		return err
	}
	// An unfinished restore has a result too, which says how to continue. An interruption would hide that in an error.
	return cmp.Or(err, config.PrintResult(s.env.Stdout, result, func() string { return describeStackRestore(result) }))
}

// isSet returns the value of a shared Boolean flag.
func (s *stackRestore) isSet(flag string) bool { return s.fs.Lookup(flag).Value.String() == "true" }

// restoreTime returns --time in whole seconds, which is DynamoDB's resolution. It is zero without that flag.
func (s *stackRestore) restoreTime(now time.Time) (time.Time, error) {
	if !s.fs.Changed("time") {
		return time.Time{}, nil
	}
	at, err := units.ParseTime(s.fs.Lookup("time").Value.String(), now)
	switch {
	case err != nil:
		return at, exit.Usagef("--time: %v", err)
	case at.After(now):
		return at, exit.Usagef("--time: %s is in the future", restore.FormatTime(at))
	}
	return at.UTC().Truncate(time.Second), nil
}

func (s *stackRestore) confirm(ctx context.Context, effect string) error {
	if s.yes {
		return nil
	}
	return s.env.Confirm(ctx, effect)
}

func (s *stackRestore) newRestorer(ctx context.Context) (*restore.Restorer, error) {
	cfg, err := cloud.Load(ctx, s.fs.Lookup("region").Value.String())
	if err != nil {
		return nil, err
	}
	if cfg.Region == "" {
		return nil, exit.Usagef("no AWS region: use --region, set AWS_REGION, or set a region in your AWS profile")
	}
	progress := func(line string) { s.env.Notify("%s", line) }
	if s.isSet("no-progress") {
		progress = func(string) {}
	}
	_, pathStyle := app.Emulator(cfg.BaseEndpoint)
	return restore.New(restore.Config{AWS: cfg, PathStyle: pathStyle, Clock: time.Now, Progress: progress, PollInterval: 3 * time.Second}), nil
}
