package storagecmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server/fleet"
)

// TopicFilesCommand returns `spillway topic files`.
func TopicFilesCommand(env *app.Env) *cobra.Command {
	var flags storageflags.Flags
	c := &cobra.Command{
		Use:   "files TOPIC FOLDER",
		Short: "Copy a topic's Parquet files out of PostgreSQL",
		Long: `Copy the Parquet files of a topic with --files parquet into FOLDER, where analytics tools can read them. The
files are read directly from the database, or from its bucket, while the servers keep running.

Files that FOLDER already has are skipped, so run the command again to get the new ones. Nothing is deleted.`,
		Example: `  spillway topic files payments ./payments --postgres postgres://spillway@db.internal/spillway`,
		RunE: func(c *cobra.Command, args []string) error {
			config, err := app.Configure(env.Globals, env.LookupEnv)
			if err != nil {
				return err
			}
			storage, err := storageflags.Shared(env, c, &flags)
			if err != nil {
				return err
			}
			if storage == nil {
				return exit.Usagef("--postgres: required; on other storage, read the files in objects/files of the data folder, or in the bucket")
			}
			done, err := fleet.CopyFiles(c.Context(), *storage, args[0], args[1])
			if err != nil {
				return err
			}
			return config.PrintResult(env.Stdout, done, func() string {
				return fmt.Sprintf("copied %s to %s, which had %d already\n", render.Plural(done.Copied, "file"), args[1], done.Existing)
			})
		},
	}
	flags.RegisterPostgres(c.Flags())
	return c
}
