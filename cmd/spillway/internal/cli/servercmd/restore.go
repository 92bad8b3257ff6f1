package servercmd

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/pkg/local"
)

// RestoreCommand returns `spillway restore`.
func RestoreCommand(env *app.Env) *cobra.Command {
	c := &cobra.Command{
		Use:   "restore BACKUP",
		Short: "Restore a backup into a new data folder or PostgreSQL database",
		Long: `Restore BACKUP, which is a file, - for standard input, or the s3://BUCKET/PREFIX of a continuous backup. A
truncated or damaged backup is rejected, and none of it is restored.

A continuous backup is restored to the last time that was shipped, or to --time. Its bucket is only read. The
credentials come from the AWS configuration, and --bucket-endpoint names an S3-compatible store.

A data folder must be empty or not exist. Run this as the user that runs the server, then start the server
with "spillway serve --data FOLDER".

With --postgres, the database must be one on which no server has been started, and a bucket must have no
Spillway data. The backup is first unpacked in --temp-dir, which needs as much free space as the backup's size.
Servers refuse to start until the restore has finished. If it is interrupted, run it again to start over.
--data overrides SPILLWAY_POSTGRES.

--config takes the folder or database, and the store of a continuous backup, from the server's configuration file.
Flags and variables override the file.`,
		Example: `  spillway restore spillway.tar --data /var/lib/spillway
  zstd -dc spillway.tar.zst | spillway restore - --data /var/lib/spillway
  spillway restore s3://backups/spillway --config /etc/spillway/spillway.yaml
  spillway restore s3://backups/spillway --time 15m --data /var/lib/spillway
  spillway restore spillway.tar --postgres postgres://spillway@db.example.com/spillway`,
	}
	var flags storageFlags
	var point pointFlags
	var tempDir, configFile string
	flags.registerPostgres(c.Flags())
	point.register(c.Flags())
	c.Flags().StringVar(&tempDir, "temp-dir", "", "with --postgres, the `folder` in which to unpack the backup (default: the system's temporary folder)")
	c.Flags().StringVar(&configFile, "config", "", "restore into the storage that this configuration `file` of a server names")
	c.PreRunE = func(c *cobra.Command, args []string) error {
		if configFile == "" {
			return app.RejectEmpty(c.Flags(), "config")
		}
		return applyServerConfig(env, c.Flags(), configFile, isBucketURL(args[0]))
	}
	return withBackupFlags(env, func(ctx context.Context, r *backupRun) error {
		flags.usesBackup = isBucketURL(r.file)
		storage, err := sharedStorage(env, c, &flags)
		switch {
		case err != nil:
			return err
		case storage == nil && c.Flags().Changed("temp-dir"):
			return exit.Usagef("--temp-dir: only with --postgres")
		}
		source, err := openRestoreSource(ctx, env, c.Flags(), r, &flags, point)
		if err != nil {
			return err
		}
		defer source.close()
		to, err := runRestore(ctx, env, r, source.restore, storage, tempDir)
		if err != nil {
			return err
		}
		return source.printRestored(env.Stdout, to)
	}, local.DefaultDir, c)
}

// runRestore restores into storage, or into the data folder if storage is nil. It returns the name of the destination.
func runRestore(ctx context.Context, env *app.Env, r *backupRun, source fleet.Source, storage *fleet.Storage, tempDir string) (string, error) {
	defer r.showProgress(env).End()
	if storage == nil {
		return r.data, source(ctx, r.data)
	}
	return storage.String(), fleet.Restore(ctx, source, *storage, fleet.RestoreOptions{TempDir: tempDir, Progress: func(objects, records int) {
		r.status.Store("copied " + render.Plural(uint64(objects), "object") + " and " + render.Plural(uint64(records), "record"))
	}})
}
