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
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
)

// topicProgressInterval is the time between two lines about the copied bodies.
const topicProgressInterval = 10 * time.Second

// topicRestore is `spillway restore --topic`.
type topicRestore struct {
	// stackRestore provides the flags that a restore of a whole stack has too.
	stackRestore
	storage *storageflags.Flags
	request topicrestore.Request
	// topics has every --topic, so that a second one can be refused.
	topics  []string
	copyURL string
}

// topicResult is the JSON output of `spillway restore --topic`.
type topicResult struct {
	DryRun bool                 `json:"dry_run"`
	Report *topicrestore.Report `json:"topic,omitempty"`
	// Notices say what differs from the original, and what to do about it.
	Notices []string `json:"notices,omitempty"`
	// Copy and Command are set for a stack.
	Command string             `json:"command,omitempty"`
	Copy    *restore.TableCopy `json:"copy,omitempty"`
}

// withTopicRestore makes c restore one topic if --topic is given. Otherwise c does what withOthers makes it do.
func withTopicRestore(env *app.Env, c *cobra.Command, storage *storageflags.Flags, withOthers func(*app.Env, *cobra.Command) *cobra.Command) *cobra.Command {
	t := &topicRestore{stackRestore: stackRestore{env: env, fs: c.Flags()}, storage: storage}
	t.fs.StringArrayVar(&t.topics, "topic", nil, "restore only the topic that had this `name`, and leave all others as they are")
	t.fs.StringVar(&t.request.As, "as", "", "the `name` of the restored topic (default: its former name)")
	t.fs.StringVar(&t.copyURL, "from-postgres", "", "with --postgres, the `URL` of a restored copy of that database, which is only read")
	applyConfig := c.PreRunE
	c = withOthers(env, c)
	prepareOthers, runOthers := c.PreRunE, c.RunE
	c.PreRunE = func(c *cobra.Command, args []string) error {
		if t.fs.Changed("topic") {
			if err := t.validate(c, args); err != nil {
				return err
			}
			return applyConfig(c, args)
		}
		if err := app.RejectFlags(t.fs, "only with --topic", "as", "from-postgres"); err != nil {
			return err
		}
		return prepareOthers(c, args)
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if t.fs.Changed("topic") {
			return t.run(c)
		}
		return runOthers(c, args)
	}
	return c
}

func (t *topicRestore) validate(c *cobra.Command, args []string) (err error) {
	allowed, with := []string{"topic", "as", "allow-missing", "dry-run", "yes", "region", "progress", "no-progress"}, "--stack"
	switch {
	case len(t.topics) > 1:
		return exit.Usagef("--topic: is given more than once; run the command once for each topic")
	case len(args) > 0:
		return exit.Usagef("--topic: cannot be used with a BACKUP; restore that into another database, and name it with --from-postgres")
	case t.fs.Changed("stack") && !t.fs.Changed("time"):
		return exit.Usagef("--time: required with --stack; choose a time before the loss")
	case t.fs.Changed("stack"):
		allowed = append(allowed, "stack", "time")
	case t.fs.Changed("from-postgres"):
		allowed, with = slices.Concat(allowed, []string{"from-postgres", "postgres", "bucket", "config"}, storageflags.PostgresOptions, storageflags.BucketOptions), "--from-postgres"
	default:
		return exit.Usagef("--topic: needs --stack and --time on AWS, or --postgres and --from-postgres")
	}
	c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && !slices.Contains(allowed, f.Name) {
			err = exit.Usagef("--%s: cannot be used with --topic and %s", f.Name, with)
		}
	})
	return cmp.Or(err, app.RejectEmpty(t.fs, "topic", "as", "stack", "from-postgres"))
}

func (t *topicRestore) run(c *cobra.Command) error {
	config, err := app.Configure(t.env.Globals, t.env.LookupEnv)
	if err != nil {
		return err
	}
	t.request.Topic = t.topics[0]
	t.stack, t.yes = t.fs.Lookup("stack").Value.String(), t.isSet("yes")
	t.request.AllowMissing, t.request.DryRun, t.request.Progress = t.isSet("allow-missing"), t.isSet("dry-run"), t.newProgress()
	result := &topicResult{DryRun: t.request.DryRun}
	if t.stack != "" {
		err = t.fromTable(c.Context(), result)
	} else {
		err = t.fromDatabase(c, result)
	}
	if err != nil {
		return err
	}
	if result.Report != nil {
		result.Notices = topicNotices(t.request.Topic, result.Report)
	}
	return config.PrintResult(t.env.Stdout, result, func() string { return describeTopicRestore(t.request.Topic, result) })
}

func (t *topicRestore) fromTable(ctx context.Context, result *topicResult) error {
	at, err := t.restoreTime(time.Now())
	if err != nil {
		return err
	}
	restorer, err := t.newRestorer(ctx)
	if err != nil {
		return err
	}
	restored, err := restorer.RestoreTopic(ctx, restore.Options{Stack: t.stack, Time: at, Confirm: t.confirm}, t.request)
	if restored == nil {
		return err
	}
	result.Report, result.Copy, result.Command = restored.Report, &restored.Copy, restored.Command
	if err != nil {
		t.env.Notify("table %s stays, if it was created, so that the command continues from it; %s: %s",
			restored.Copy.Table, copyCost(result.Copy), restored.Copy.Delete)
	}
	return err
}

func (t *topicRestore) fromDatabase(c *cobra.Command, result *topicResult) error {
	storage, err := storageflags.Shared(t.env, c, t.storage)
	if err != nil {
		return err
	}
	if storage == nil || storage.Postgres == "" {
		return exit.Usagef("--from-postgres: name the deployment's own database with --postgres")
	}
	result.Report, err = fleet.RestoreTopic(c.Context(), *storage, t.copyURL, t.request)
	if err != nil && c.Context().Err() != nil && !t.request.DryRun {
		t.env.Notify("the restore of topic %s is unfinished; run the same command again to continue it, or else what it has copied is removed after seven days",
			t.request.Topic)
	}
	return err
}

func (t *topicRestore) newProgress() func(copied, total int64) {
	if t.isSet("no-progress") {
		return nil
	}
	var reported time.Time
	return func(copied, total int64) {
		if now := time.Now(); now.Sub(reported) >= topicProgressInterval {
			reported = now
			t.env.Notify("copying topic %s: %s of %s", t.request.Topic, units.FormatBytes(float64(copied)), units.FormatBytes(float64(total)))
		}
	}
}
