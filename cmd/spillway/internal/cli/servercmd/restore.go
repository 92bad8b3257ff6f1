package servercmd

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/pkg/local"
)

// RestoreCommand returns `spillway restore`.
func RestoreCommand(env *app.Env) *cobra.Command {
	c := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a backup into a new data folder or PostgreSQL database",
		Long: `Restore the backup in FILE, or from standard input if FILE is -. A truncated or damaged backup is rejected,
and none of it is restored.

A data folder must be empty or not exist. Run this as the user that runs the server, then start the server
with "spillway serve --data FOLDER".

With --postgres, the database must be one on which no server has been started, and a bucket must have no
Spillway data. The backup is first unpacked in --temp-dir, which needs as much free space as the backup's size.
Servers refuse to start until the restore has finished. If it is interrupted, run it again to start over.
--data overrides SPILLWAY_POSTGRES.`,
		Example: `  spillway restore spillway.tar --data /var/lib/spillway
  zstd -dc spillway.tar.zst | spillway restore - --data /var/lib/spillway
  spillway restore spillway.tar --postgres postgres://spillway@db.example.com/spillway`,
	}
	var flags storageFlags
	var tempDir string
	flags.registerPostgres(c.Flags())
	c.Flags().StringVar(&tempDir, "temp-dir", "", "with --postgres, the `folder` in which to unpack the backup (default: the system's temporary folder)")
	return withBackupFlags(env, func(ctx context.Context, r *backupRun) error {
		storage, err := sharedStorage(env, c, &flags)
		switch {
		case err != nil:
			return err
		case storage != nil:
			return restoreToPostgres(ctx, env, r, *storage, tempDir)
		case c.Flags().Changed("temp-dir"):
			return exit.Usagef("--temp-dir: only with --postgres")
		}
		return runRestore(ctx, env, r, r.data, func(in io.Reader) (*backup.Summary, error) { return local.Restore(ctx, in, r.data) })
	}, local.DefaultDir, c)
}

func restoreToPostgres(ctx context.Context, env *app.Env, r *backupRun, storage fleet.Storage, tempDir string) error {
	options := fleet.RestoreOptions{TempDir: tempDir, Progress: func(objects, records int) {
		r.status.Store("copied " + render.Plural(uint64(objects), "object") + " and " + render.Plural(uint64(records), "record"))
	}}
	return runRestore(ctx, env, r, storage.String(),
		func(in io.Reader) (*backup.Summary, error) { return fleet.Restore(ctx, in, storage, options) })
}

// runRestore passes the backup to load, and reports that it was restored to the destination named to.
func runRestore(ctx context.Context, env *app.Env, r *backupRun, to string, load func(io.Reader) (*backup.Summary, error)) error {
	in := env.Stdin
	if r.file != "-" {
		f, err := os.Open(r.file)
		if err != nil {
			return err
		}
		defer f.Close() //nolint:errcheck // it was only read
		in = f
	}
	if app.IsTerminal(in) {
		return exit.Usagef("cannot read a backup from a terminal: specify a file or use a pipe")
	}
	// Read through a separate pipe, so that a signal stops the restore and lets it clean up even while the input
	// blocks.
	piped, feed := io.Pipe()
	defer context.AfterFunc(ctx, func() { feed.CloseWithError(context.Cause(ctx)) })()
	go func() {
		_, err := io.Copy(io.MultiWriter(r, feed), in)
		feed.CloseWithError(err)
	}()
	bar := r.showProgress(env)
	sum, err := load(piped)
	bar.End()
	if err := errors.Join(err, piped.Close()); err != nil {
		return err
	}
	return r.printSummary(env.Stdout, "restored", backupResult{r.file, to, sum})
}
