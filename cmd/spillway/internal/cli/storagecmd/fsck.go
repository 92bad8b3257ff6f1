package storagecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/backupcmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/fsckreport"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type fsckFlags struct {
	storage storageflags.Flags
	// target is the storage to check. dataGiven reports whether the user named its folder.
	target    servercmd.ServerOptions
	dataGiven bool
	options   fsck.Options
	verify    backupcmd.VerifyFlags
	app.ProgressFlags
}

// defaultReadUnits is a third of what DynamoDB allows for one partition.
const defaultReadUnits = 1000

// FsckCommand returns `spillway fsck`.
func FsckCommand(env *app.Env, checkStorage servercmd.CheckFunc) *cobra.Command {
	var f fsckFlags
	c := &cobra.Command{
		Use:   "fsck",
		Short: "Check the consistency of all stored data, and optionally repair it",
		Long: `Read all records, list all objects, and report data that is missing, corrupt, inconsistent or unreferenced
(which only wastes space). Each finding names the affected messages and a fix. Nothing is changed without --repair.

If a server is using the data folder, that server runs the check; specify it with --endpoint. With --postgres or
--aws, the storage is read directly while the deployment keeps running; a DynamoDB table is read at up to
--read-units per second.

--config takes the storage from the server's configuration file, and also the address, token and certificate of a
server that is running on its data folder. Flags override the file.

--repair never loses a message that can still be read. It rebuilds or discards damaged records and prints what it gave
up; a run without --repair shows that in advance. It also gives a name to topics that have lost theirs, recomputes
counts, and removes leftovers (an hour or more later), but not while records are missing or corrupt.

--backup verifies a backup: it restores it in --temp-dir, checks it with all bodies, reports its age, and removes
the copy. A bucket is only read. Without --time, the command also verifies every other file in the bucket's history,
and fails if any time cannot be restored. Wasted space in a backup does not affect the exit code.

The exit code is 0 if nothing is wrong, 6 if only space is wasted, and 1 if messages are affected.`,
		Example: `  spillway fsck
  spillway fsck --config /etc/spillway/spillway.yaml
  spillway fsck --data /var/lib/spillway --bodies
  spillway fsck --postgres postgres://spillway@db.internal/spillway --postgres-password-file password
  spillway fsck --backup s3://backups/spillway
  spillway fsck --aws --table NAME --bucket NAME --output json`,
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if c.Flags().Changed("backup") {
				return backupcmd.Verify(c.Context(), env, c, checkStorage, &f.verify, &f.storage, f.ProgressFlags)
			}
			if err := app.RejectFlags(c.Flags(), "only with --backup", "time", "generation", "temp-dir"); err != nil {
				return err
			}
			if f.target.Shared, err = storageflags.Shared(env, c, &f.storage); err != nil {
				return err
			}
			f.dataGiven = f.target.Shared == nil && storageflags.NamedFolder(env, c, &f.target.Dir)
			return runFsck(c.Context(), env, checkStorage, &f)
		},
	}
	fs := c.Flags()
	fs.StringVar(&f.target.Dir, "data", "./spillway-data", "data `folder` (or "+app.EnvData+")")
	fs.BoolVar(&f.options.Data, "bodies", false, "also read all message bodies and verify their checksums")
	fs.BoolVar(&f.options.Repair, "repair", false, "repair what can be repaired, and discard damaged records")
	f.storage.RegisterPostgres(fs)
	f.storage.RegisterAWS(fs, "check a DynamoDB table and an S3 bucket instead of a folder")
	fs.IntVar(&f.options.ReadUnits, "read-units", defaultReadUnits, "with --aws, the maximum number of read units per second")
	servercmd.AddConfigFlag(env, c, "check the server that has this configuration `file`", func(s *servercmd.ConfiguredServer, _ []string) error {
		if fs.Changed("backup") {
			return s.ApplyBackupStore(fs, f.verify.Backup)
		}
		return s.ApplyStorageAndServer(c.Context(), env, fs)
	})
	f.verify.Register(c)
	f.Register(c)
	return c
}

func runFsck(ctx context.Context, env *app.Env, checkStorage servercmd.CheckFunc, f *fsckFlags) error {
	c, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	if err := app.CheckRange("--read-units", f.options.ReadUnits, 1, 1_000_000); err != nil {
		return err
	}
	out := fsckreport.NewPrinter(&c, env.Stdout)
	defer f.StartSpinner(env, false, out.State).End()
	out.Result.Summary, err = checkDirectly(ctx, env, checkStorage, &c, f, out)
	if queue.Is(err, queue.KindCorrupt) && !f.target.UsesPostgres() {
		out.Result.Summary = &fsck.Summary{Harm: 1}
		err = out.Found(&fsck.Finding{
			Kind: fsck.Corrupt, Text: err.Error(), Effect: "a server would not start with this data",
			Remedy: "restore the data folder from a backup",
		})
	}
	if err != nil {
		return err
	}
	if !c.JSON {
		env.Notify("checked the data of %s", out.Result.Checked)
	}
	if err := c.PrintResult(env.Stdout, &out.Result, out.End); err != nil {
		return err
	}
	switch s := out.Result.Summary; {
	case s.Harm > 0:
		return &exit.SilentError{Code: exit.Failure}
	case s.Room > 0:
		return &exit.SilentError{Code: exit.Partial}
	}
	return nil
}

// checkDirectly checks the data directly if it can, and otherwise asks the server.
func checkDirectly(
	ctx context.Context, env *app.Env, checkStorage servercmd.CheckFunc, c *app.Config, f *fsckFlags, sink *fsckreport.Printer,
) (*fsck.Summary, error) {
	o := f.target
	sink.Result.Checked = o.Where()
	if !f.storage.AWS {
		f.options.ReadUnits = 0
	}
	if o.Shared == nil {
		if env.EndpointGiven() && !f.dataGiven {
			sink.Result.Checked = c.Endpoint
			return checkOnServer(ctx, c, f.options, "", sink)
		}
	}
	notify := func(text string) { _, _ = fmt.Fprintln(env.Stderr, text) }
	sum, err := checkStorage(ctx, o, f.options, notify, sink)
	switch {
	case o.Shared != nil:
	case errors.Is(err, os.ErrNotExist) && !f.dataGiven:
		sink.Result.Checked = c.Endpoint
		return checkOnServer(ctx, c, f.options, "", sink)
	case queue.Is(err, queue.KindUnavailable) && ctx.Err() == nil:
		return checkOnServer(ctx, c, f.options, f.target.Dir, sink)
	}
	return sum, err
}

// checkOnServer asks a server to check its data folder. If dir is not empty, the server's folder must be dir.
func checkOnServer(ctx context.Context, c *app.Config, options fsck.Options, dir string, sink fsck.Sink) (*fsck.Summary, error) {
	query := url.Values{"bodies": {strconv.FormatBool(options.Data)}, "repair": {strconv.FormatBool(options.Repair)}}
	if dir != "" {
		abs, err := filepath.Abs(dir)
		if err != nil {
			return nil, err
		}
		query.Set("folder", abs)
	}
	resp, err := c.Post(ctx, "/fsck?"+query.Encode())
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close() //nolint:errcheck // it was only read
	if resp.StatusCode == http.StatusOK {
		return fsck.Receive(resp.Body, sink)
	}
	var failure wire.ErrorAnswer
	if json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&failure) != nil || failure.Error.Code == queue.CodeRouteNotFound {
		return nil, exit.Usagef("%s has no data folder to check: use --postgres or --aws to check its storage directly", c.Endpoint)
	}
	return nil, failure.Error.Err("check")
}
