package storagecmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/local"
)

type formatLevelFlags struct {
	storage storageflags.Flags
	target  servercmd.ServerOptions
	// raise is 0 if the command only shows the level.
	raise int
	yes   bool
}

// formatLevelResult is the JSON output of `spillway format-level`.
type formatLevelResult struct {
	Storage   string             `json:"storage"`
	Level     record.FormatLevel `json:"level"`
	Supported record.FormatLevel `json:"supported"`
	// DeletionGate is nil if the storage has no bucket.
	DeletionGate *bucketowner.Status `json:"deletion_gate,omitempty"`
}

// FormatLevelCommand returns `spillway format-level`.
func FormatLevelCommand(env *app.Env, readRecords servercmd.ReadRecordsFunc) *cobra.Command {
	var f formatLevelFlags
	c := &cobra.Command{
		Use:   "format-level",
		Short: "Show or raise the level of the formats that servers may store",
		Long: `Show the format level of the stored data, and the highest level that this version supports. Servers write only
the formats that the level allows, so that the previous version can run beside them during an upgrade.
New storage starts at the highest level. Topic ownership and the list of servers need level 3.
Parts of the diagnosis need level 4, and the names of consumers and stack traces need level 5.
Rate limits and outboxes need level 6. Below level 7, readers can skip messages after a failover of PostgreSQL to an
asynchronous standby, and a topic with more than 80 subscriptions keeps its consumed messages.
On AWS, many workers on one backlog slow each other down below level 9.

For storage with a bucket, the command also shows the state of the deletion gate. Below level 10, a restored copy of the
table or database can delete the original's messages from that bucket. The raise to level 10 makes the store that you
name the only one that deletes from it, so never run it on a copy. If another store has already been chosen, the command
refuses: see "spillway takeover".

A server raises its data folder by itself when it starts. On PostgreSQL and AWS, use --raise when every server and
function supports the new level and you will not roll back, because the level cannot be lowered. The command refuses
while an older server is registered. It cannot see stopped servers or Lambda functions, or any server below level 3.
From level 7, older versions refuse a PostgreSQL database.

The command opens the storage directly. To raise the level of a data folder, stop its server first. Servers on
PostgreSQL or AWS can keep running.`,
		Example: `  spillway format-level --data /var/lib/spillway
  spillway format-level --postgres postgres://spillway@db.internal/spillway --raise 10`,
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if c.Flags().Changed("endpoint") {
				return exit.Usagef("--endpoint: this command opens the storage directly; use --data, --postgres or --aws")
			}
			if c.Flags().Changed("raise") {
				if err := app.CheckRange("--raise", f.raise, int(record.FormatBase), int(record.FormatLatest)); err != nil {
					return err
				}
			}
			if f.target.Shared, err = storageflags.Shared(env, c, &f.storage); err != nil {
				return err
			}
			storageflags.NamedFolder(env, c, &f.target.Dir)
			return formatLevel(c.Context(), env, readRecords, &f)
		},
	}
	fs := c.Flags()
	fs.StringVar(&f.target.Dir, "data", "./spillway-data", "data `folder` (or "+app.EnvData+")")
	fs.IntVar(&f.raise, "raise", 0, "raise the format level to this `level`")
	fs.BoolVar(&f.yes, "yes", false, "do not ask for confirmation")
	f.storage.RegisterPostgres(fs)
	f.storage.RegisterAWS(fs, "use a DynamoDB table and an S3 bucket instead of a folder")
	return c
}

func formatLevel(ctx context.Context, env *app.Env, readRecords servercmd.ReadRecordsFunc, f *formatLevelFlags) error {
	c, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	format, err := readFormat(ctx, readRecords, f.target)
	if err == nil && f.raise != 0 {
		format, err = raiseFormatLevel(ctx, env, f, format)
	}
	if err != nil {
		return err
	}
	out := formatLevelResult{Storage: f.target.Where(), Level: format.Level, Supported: record.FormatLatest, DeletionGate: format.Gate}
	return c.PrintResult(env.Stdout, out, func() string {
		level := fmt.Sprintf("format level %d; this version supports up to level %d\n", out.Level, out.Supported)
		if format.Gate == nil {
			return out.Storage + " has " + level
		}
		return out.Storage + " have " + level + describeGate(format.Gate, f.target.Shared.Bucket.Name) + "\n"
	})
}

func readFormat(ctx context.Context, readRecords servercmd.ReadRecordsFunc, target servercmd.ServerOptions) (format fleet.Format, err error) {
	if target.Shared != nil {
		return fleet.ReadFormat(ctx, *target.Shared)
	}
	err = readRecords(ctx, target, func(records dryrun.Records) (err error) {
		format.Level, err = record.ReadFormatLevel(ctx, overlaymeta.New(records))
		return err
	})
	return format, err
}

func describeGate(gate *bucketowner.Status, bucket string) string {
	switch gate.State {
	case bucketowner.StateUnprotected:
		return fmt.Sprintf("the deletion gate is unprotected: below level %d, a copy of this store also deletes from bucket %s", record.FormatDeletionGate, bucket)
	case bucketowner.StateOpen:
		return fmt.Sprintf("the deletion gate is open: only %s deletes from bucket %s", gate.Chosen, bucket)
	default:
		return gate.Advice()
	}
}

func raiseFormatLevel(ctx context.Context, env *app.Env, f *formatLevelFlags, current fleet.Format) (fleet.Format, error) {
	level := record.FormatLevel(f.raise)
	if level < current.Level {
		return current, exit.Usagef("--raise: the format level is already %d, and cannot be lowered", current.Level)
	}
	if err := current.CheckRaise(level); err != nil {
		return current, err
	}
	if level > current.Level {
		if err := confirmRaise(ctx, env, f, current); err != nil {
			return current, err
		}
	}
	if f.target.Shared == nil {
		return fleet.Format{Level: level}, local.RaiseFormatLevel(ctx, f.target.Dir, f.raise)
	}
	return fleet.RaiseFormatLevel(ctx, *f.target.Shared, level)
}

// confirmRaise says what the raise does, and asks unless --yes was given.
func confirmRaise(ctx context.Context, env *app.Env, f *formatLevelFlags, current fleet.Format) error {
	level := record.FormatLevel(f.raise)
	if f.target.Shared != nil {
		env.NotifyAll(undetectedPrograms(f.target.Shared, current.Level, level))
	}
	effect := fmt.Sprintf("permanently raise the format level of %s from %d to %d, which breaks servers that do not support that level",
		f.target.Where(), current.Level, level)
	if current.ChoosesStore(level) {
		store := *f.target.Shared
		store.Bucket.Name = ""
		choice := fmt.Sprintf("only %s will delete from bucket %s, so this must not be run on a copy", store, f.target.Shared.Bucket.Name)
		effect += "; afterwards " + choice
		if f.yes {
			env.Notify("%s", choice)
		}
		if current.SignOfCopy != "" {
			env.Warn(fmt.Sprintf("%s may be a copy: %s; if you raise a copy by mistake, run spillway takeover on the original at once", store, current.SignOfCopy))
		}
	}
	if f.yes {
		return nil
	}
	return env.Confirm(ctx, effect)
}

// undetectedPrograms says which older programs the list of servers can miss, and what a raise does to them.
func undetectedPrograms(storage *fleet.Storage, current, level record.FormatLevel) []string {
	lines := []string{"this command cannot see servers that are stopped, starting or cut off from the storage"}
	if current < record.FormatOwnership {
		lines[0] = fmt.Sprintf("this command cannot see any server, because no server registers below level %d", record.FormatOwnership)
	}
	if storage.Bucket.Name != "" && level >= record.FormatDeletionGate {
		lines = append(lines, "older versions ignore the deletion gate, so never use one with a copy of this store")
	}
	switch {
	case storage.Postgres == "":
		return append(lines, "it cannot see Lambda functions either; older servers and functions will fail on the records that they cannot read")
	case level < record.FormatCheckedAtStart:
		return append(lines, "servers that do not support the level will fail on the records that they cannot read")
	case current >= record.FormatCheckedAtStart: // only a new schema version stops a running server
		return append(lines, "after the raise, older servers refuse to start, and those that still run fail on any record that they cannot read")
	}
	return append(lines, "after the raise, older servers refuse to start, and those that still run stop serving")
}
