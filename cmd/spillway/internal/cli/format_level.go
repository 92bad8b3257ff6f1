package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type formatLevelFlags struct {
	storage storageFlags
	target  ServerOptions
	// raise is 0 if the command only shows the level.
	raise int
	yes   bool
}

// formatLevelResult is the JSON output of `spillway format-level`.
type formatLevelResult struct {
	Storage   string             `json:"storage"`
	Level     record.FormatLevel `json:"level"`
	Supported record.FormatLevel `json:"supported"`
}

func (a *app) formatLevelCommand() *cobra.Command {
	var f formatLevelFlags
	c := &cobra.Command{
		Use:   "format-level",
		Short: "Show or raise the level of the formats that servers may store",
		Long: `Show the format level of the stored data, and the highest level that this version supports. Servers write only
the formats that the level allows, so that the previous version can run beside them during an upgrade.
New storage starts at the highest level. Segment ownership and the list of servers need level 3.
Parts of the diagnosis need level 4, and the names of consumers and stack traces need level 5.
Rate limits and outboxes need level 6.

Use --raise when every server and function supports the new level and you will not roll back. The command cannot
detect older servers, and the level cannot be lowered.

The command opens the storage directly. To raise the level of a data folder, stop its server first. Servers on
PostgreSQL or AWS can keep running.`,
		Example: `  spillway format-level --data /var/lib/spillway
  spillway format-level --postgres postgres://spillway@db.internal/spillway --raise 6`,
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if c.Flags().Changed("endpoint") {
				return exit.Usagef("--endpoint: this command opens the storage directly; use --data, --postgres or --aws")
			}
			if c.Flags().Changed("raise") {
				if err := checkRange("--raise", f.raise, int(record.FormatBase), int(record.FormatLatest)); err != nil {
					return err
				}
			}
			if f.target.Shared, err = a.sharedStorage(c, &f.storage); err != nil {
				return err
			}
			a.namedFolder(c, &f.target.Dir)
			return a.formatLevel(c.Context(), &f)
		},
	}
	fs := c.Flags()
	fs.StringVar(&f.target.Dir, "data", "./spillway-data", "data `folder` (or "+envData+")")
	fs.IntVar(&f.raise, "raise", 0, "raise the format level to this `level`")
	fs.BoolVar(&f.yes, "yes", false, "do not ask for confirmation")
	f.storage.registerPostgres(fs)
	f.storage.registerAWS(fs, "use a DynamoDB table and an S3 bucket instead of a folder")
	return c
}

func (a *app) formatLevel(ctx context.Context, f *formatLevelFlags) error {
	c, err := configure(a.globals, a.LookupEnv)
	if err != nil {
		return err
	}
	out := formatLevelResult{Storage: f.target.where(), Supported: record.FormatLatest}
	err = a.ReadRecords(ctx, f.target, func(records dryrun.Records) (err error) {
		out.Level, err = record.ReadFormatLevel(ctx, overlaymeta.New(records))
		return err
	})
	if err != nil {
		return err
	}
	if f.raise != 0 {
		if err := a.raiseFormatLevel(ctx, f, out.Level); err != nil {
			return err
		}
		out.Level = record.FormatLevel(f.raise)
	}
	return c.printResult(a.Stdout, out, func() string {
		return fmt.Sprintf("%s has format level %d; this version supports up to level %d\n", out.Storage, out.Level, out.Supported)
	})
}

func (a *app) raiseFormatLevel(ctx context.Context, f *formatLevelFlags, current record.FormatLevel) error {
	level := record.FormatLevel(f.raise)
	if level < current {
		return exit.Usagef("--raise: the format level is already %d, and cannot be lowered", current)
	}
	if level > current && !f.yes {
		effect := fmt.Sprintf("permanently raise the format level of %s from %d to %d, which breaks servers that do not support that level",
			f.target.where(), current, level)
		if err := a.confirm(ctx, effect); err != nil {
			return err
		}
	}
	if f.target.Shared == nil {
		return local.RaiseFormatLevel(ctx, f.target.Dir, f.raise)
	}
	stores, err := fleet.Open(ctx, *f.target.Shared, fleet.OpenOptions{Mode: fleet.ModeRepair})
	if err != nil {
		return err
	}
	defer stores.Close()
	return record.RaiseFormatLevel(ctx, stores.Meta, queue.NewIDs(nil), level)
}
