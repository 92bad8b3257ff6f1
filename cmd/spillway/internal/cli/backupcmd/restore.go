package backupcmd

import (
	"context"
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/aws/backupbucket"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/pkg/local"
)

// RestoreCommand returns `spillway restore`.
func RestoreCommand(env *app.Env, checkStorage servercmd.CheckFunc) *cobra.Command {
	c := &cobra.Command{
		Use:   "restore [BACKUP]",
		Short: "Restore a backup, or a stack on AWS to an earlier time",
		Long: `Restore BACKUP, which is a file, - for standard input, or the s3://BUCKET/PREFIX of a continuous backup. A
truncated or damaged backup is rejected, and none of it is restored.

All topics continue in new segments, so that no new message gets the ID of a lost one.

A continuous backup is restored to the last time that was shipped, or to --time. Its bucket is only read. The
credentials come from the AWS configuration, and --bucket-endpoint names an S3-compatible store.

Use --drill to practice: a server on that folder never ships to BACKUP, and holds back its triggers, SNS deliveries and
outboxes until "spillway resume-copy". If message bodies are missing from the bucket, --allow-missing restores the
rest, and lists the affected messages.

--if-needed is for an init container. It succeeds without restoring if the folder already has a server's data, or
if the bucket has no backup yet, and fails if it cannot tell. It also recovers from a restore that was killed.

A data folder must be empty or not exist. Run this as the user that runs the server, then start the server
with "spillway serve --data FOLDER".

With --postgres, the database must be one on which no server has been started, and a bucket must have no
Spillway data. The backup is first unpacked in --temp-dir, which needs as much free space as the backup's size.
Servers refuse to start until the restore has finished. If it is interrupted, run it again to start over.
--data overrides SPILLWAY_POSTGRES.

--config takes the folder or database, and the store of a continuous backup, from the server's configuration file.
Flags and variables override the file.

With --stack, a deployment on AWS is restored to --time: its table is restored under a new name, the objects that it
needs are undeleted, and the stack is switched to it. The command reports what each topic has lost, and keeps the old
table, to which --table goes back. It prints the command that resumes it after an interruption, from any machine.

With --topic, only that topic comes back, while the deployment keeps serving. With --stack it is copied from the table
as of --time, and with --postgres from the restored database --from-postgres. Its subscriptions return paused. If the
command is interrupted, run it again to continue.
` + manual.Link("docs/guides/aws-recovery.md"),
		Example: `  spillway restore spillway.tar --data /var/lib/spillway
  zstd -dc spillway.tar.zst | spillway restore - --data /var/lib/spillway
  spillway restore s3://backups/spillway --config /etc/spillway/spillway.yaml
  spillway restore s3://backups/spillway --time 15m --data /var/lib/spillway
  spillway restore s3://backups/spillway --drill --data ./drill
  spillway restore s3://backups/spillway --if-needed --data /var/lib/spillway
  spillway restore spillway.tar --postgres postgres://spillway@db.example.com/spillway
  spillway restore --stack Spillway --time 2026-01-31T12:00:00Z --dry-run
  spillway restore --stack Spillway --time 2026-01-31T12:00:00Z --topic orders`,
	}
	var flags storageflags.Flags
	var point pointFlags
	var mode restoreMode
	var tempDir string
	flags.RegisterPostgres(c.Flags())
	point.register(c.Flags())
	mode.register(c.Flags())
	c.Flags().StringVar(&tempDir, "temp-dir", "", "with --postgres, the `folder` in which to unpack the backup (default: the system's temporary folder)")
	servercmd.AddConfigFlag(env, c, "restore into the storage that this configuration `file` of a server names", func(s *servercmd.ConfiguredServer, args []string) error {
		if err := s.ApplyStorage(c.Flags()); err != nil || len(args) == 0 {
			return err
		}
		return s.ApplyBackupStore(c.Flags(), args[0])
	})
	withBackupFlags(env, func(ctx context.Context, r *backupRun) error {
		flags.UsesBackup = storageflags.IsBucketURL(r.file)
		storage, err := storageflags.Shared(env, c, &flags)
		switch {
		case err != nil:
			return err
		case storage == nil && c.Flags().Changed("temp-dir"):
			return exit.Usagef("--temp-dir: only with --postgres")
		}
		if err := mode.validate(c.Flags(), r.file, storage != nil); err != nil {
			return err
		}
		restore := func() error {
			source, err := openRestoreSource(ctx, env, c.Flags(), r, &flags, point, mode)
			if err != nil {
				return err
			}
			defer source.close()
			to, err := runRestore(ctx, env, r, source.restore, storage, tempDir)
			if err != nil {
				return err
			}
			if bucket, ok := source.(*bucketSource); ok && mode.allowMissing {
				err = bucket.findAffectedMessages(ctx, env, checkStorage)
			}
			return errors.Join(err, source.printRestored(env.Stdout, to))
		}
		if storage != nil {
			return restore()
		}
		return withFolderLock(r.data, func(locked bool) error {
			if mode.ifNeeded {
				return restoreIfNeeded(env, r, locked, restore)
			}
			return restore()
		})
	}, local.DefaultDir, c)
	return withTopicRestore(env, c, &flags, withStackRestore)
}

// restoreMode holds the flags that say how to restore.
type restoreMode struct {
	// These apply only to a restore from a bucket into a data folder.
	drill, allowMissing, ifNeeded bool

	// verifyOnly leaves the records as they are in the backup.
	verifyOnly bool
}

func (m *restoreMode) register(fs *pflag.FlagSet) {
	fs.BoolVar(&m.drill, "drill", false, "restore a copy that runs no triggers and never ships to this backup, even with the same --backup-to")
	fs.BoolVar(&m.allowMissing, "allow-missing", false, "if message bodies are missing or damaged, restore the rest and list the affected messages")
	fs.BoolVar(&m.ifNeeded, "if-needed", false, "succeed without restoring if the folder has a server's data, or if there is no backup yet")
}

func (m *restoreMode) validate(fs *pflag.FlagSet, from string, toDatabase bool) error {
	const unattended = "cannot be used with --if-needed, which would apply it unattended at every start on an empty folder; run a separate restore"
	var flag string
	switch {
	case m.drill:
		flag = "drill"
	case m.allowMissing:
		flag = "allow-missing"
	case m.ifNeeded:
		flag = "if-needed"
	default:
		return nil
	}
	switch {
	case !storageflags.IsBucketURL(from):
		return exit.Usagef("--%s: only with a backup in a bucket", flag)
	case toDatabase:
		return exit.Usagef("--%s: only for a data folder, not for PostgreSQL; name a folder with --data", flag)
	case !m.ifNeeded:
		return nil
	case m.drill || m.allowMissing:
		return exit.Usagef("--%s: %s", flag, unattended)
	}
	// A malformed URL must not go unnoticed until the day on which the folder is empty.
	if _, err := backupbucket.OpenLazily(from, cloud.BucketConfig{}); err != nil {
		return err
	}
	return app.RejectFlags(fs, unattended, "time", "generation")
}

// runRestore restores into storage, or into the data folder if storage is nil. It returns the name of the destination.
func runRestore(ctx context.Context, env *app.Env, r *backupRun, source fleet.Source, storage *fleet.Storage, tempDir string) (string, error) {
	defer r.showRestoreProgress(env).End()
	if storage == nil {
		return r.data, source(ctx, r.data)
	}
	return storage.String(), fleet.Restore(ctx, source, *storage, fleet.RestoreOptions{TempDir: tempDir, Progress: func(objects, records int) {
		r.status.Store("copied " + render.Plural(uint64(objects), "object") + " and " + render.Plural(uint64(records), "record"))
	}})
}

// showRestoreProgress also reports a restore from a bucket without a terminal, because it may keep a container waiting for hours.
func (r *backupRun) showRestoreProgress(env *app.Env) *app.Progress {
	if r.Shown(env, false) || !storageflags.IsBucketURL(r.file) || r.JSON {
		return r.showProgress(env)
	}
	return r.LogProgress(env, func() string {
		status, ok := r.status.Load().(string)
		if !ok {
			status = "listing the backup"
		}
		return "restoring: " + status + ", " + units.FormatBytes(float64(r.copied.Load())) + " downloaded"
	})
}
