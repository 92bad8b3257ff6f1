package storagecmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// resumeCopyResult is the JSON output of `spillway resume-copy`.
type resumeCopyResult struct {
	Store string `json:"store"`
	// Resumed is false for a store that delivers anyway.
	Resumed bool `json:"resumed"`
}

// ResumeCopyCommand returns `spillway resume-copy`.
func ResumeCopyCommand(env *app.Env) *cobra.Command {
	var flags storageflags.Flags
	var dir string
	c := &cobra.Command{
		Use:   "resume-copy",
		Short: "Let a drill or a staging copy run its triggers, SNS deliveries and outboxes",
		Long: `Let a copy deliver. The data folder of "spillway restore --drill" holds back its triggers, SNS deliveries and outboxes,
and so does a copy of a database or table once its original has continued with their bucket.

The copy has the targets of its original, so first pause or change each trigger that must not call them, and give its
servers no outbox of the original.

The command opens the storage directly. Servers can keep running, and deliver within about a minute. The deletion gate
of the copy stays closed, so the original is not affected. A store that replaces its original needs "spillway takeover"
instead, which also resumes it.`,
		Example: `  spillway resume-copy --data ./drill
  spillway resume-copy --postgres postgres://spillway@db.internal/staging --bucket bodies
  spillway resume-copy --aws --table NAME --bucket NAME`,
		RunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("endpoint") {
				return exit.Usagef("--endpoint: this command opens the storage directly; use --data, --postgres or --aws")
			}
			storage, err := storageflags.Shared(env, c, &flags)
			if err != nil {
				return err
			}
			if storage == nil && !storageflags.NamedFolder(env, c, &dir) {
				return exit.Usagef("name the copy with --data, --postgres or --aws")
			}
			return resumeCopy(c.Context(), env, storage, dir)
		},
	}
	fs := c.Flags()
	fs.StringVar(&dir, "data", "", "data `folder` (or "+app.EnvData+")")
	flags.RegisterPostgres(fs)
	flags.RegisterAWS(fs, "use a DynamoDB table and an S3 bucket")
	servercmd.AddConfigFlag(env, c, "use the storage that this configuration `file` of a server names", func(s *servercmd.ConfiguredServer, _ []string) error {
		return s.ApplyStorage(fs)
	})
	return c
}

// resumeCopy resumes storage, or the data folder dir if that is nil.
func resumeCopy(ctx context.Context, env *app.Env, storage *fleet.Storage, dir string) error {
	c, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	out := resumeCopyResult{Store: dir}
	switch {
	case storage != nil:
		out.Store = storage.String()
		out.Resumed, err = fleet.ResumeCopy(ctx, *storage)
	case storageflags.HasRecords(dir):
		out.Resumed, err = copyhold.ResumeFolder(dir)
	default:
		err = &queue.Error{Op: "resume", Subject: dir, Kind: queue.KindNotFound, Message: "it is not a data folder"}
	}
	if err != nil {
		return err
	}
	return c.PrintResult(env.Stdout, out, func() string {
		if !out.Resumed {
			return render.Printable(out.Store) + " holds nothing back\n"
		}
		return "resumed the triggers, SNS deliveries and outboxes of " + render.Printable(out.Store) + "\n"
	})
}
