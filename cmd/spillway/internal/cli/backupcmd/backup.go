package backupcmd

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func backupsOnAWS() string {
	return "on AWS the table and the bucket keep their own history: see " + manual.Link("docs/guides/aws-recovery.md#restoring-lost-data")
}

// backupRun is the state of one backup or restore command.
type backupRun struct {
	app.Config
	app.ProgressFlags
	file, data     string
	dataGiven, aws bool
	// folderInUse is set if the named folder was backed up through the server that runs on it.
	folderInUse bool
	copied      atomic.Int64
	// status holds the text of the progress bar, if there is one.
	status atomic.Value
}

// Write counts the copied bytes for the progress bar.
func (r *backupRun) Write(b []byte) (int, error) {
	r.copied.Add(int64(len(b)))
	return len(b), nil
}

func (r *backupRun) showProgress(env *app.Env) *app.Progress {
	return r.StartSpinner(env, true, func() (int64, string) {
		text, _ := r.status.Load().(string)
		return r.copied.Load(), text
	})
}

// backupResult is the JSON output of backup and restore.
type backupResult struct {
	From string `json:"from"`
	To   string `json:"to"`
	*backup.Summary
}

func (r *backupRun) printSummary(w io.Writer, b backupResult) error {
	return r.PrintResult(w, b, func() string { return b.describe("backed up") })
}

func (b backupResult) describe(verb string) string {
	return fmt.Sprintf("%s %s to %s: %s, %s, as of %s\n",
		verb, b.From, b.To, render.Plural(b.Files, "file"), units.FormatBytes(float64(b.Bytes)), b.Created.Local().Format(time.RFC3339))
}

// BackupCommand returns `spillway backup`.
func BackupCommand(env *app.Env) *cobra.Command {
	c := &cobra.Command{
		Use:   "backup FILE",
		Short: "Back up all data of a running server to a file",
		Long: `Back up all topics, messages and subscriptions to FILE, or to standard output if FILE is -. The backup
contains everything that was acknowledged before it started. Producers and consumers keep running.

The server at --endpoint creates the backup. A data folder is read directly only if --data or SPILLWAY_DATA
names it and no server is using it.

With --postgres or SPILLWAY_POSTGRES, the database and its bucket are read directly, whether or not servers are
running. The records are first copied to --temp-dir. --endpoint and --data override SPILLWAY_POSTGRES.

--config takes the storage from the server's configuration file, and also the address, token and certificate of a
server that is running on its data folder. Flags override the file.

FILE is created, or an earlier backup replaced, only when the backup is complete. It is a tar archive that only
you can read, because it contains all messages and the key that signs URLs. The command fails if the server
sends nothing for --timeout.`,
		Example: `  spillway backup spillway.tar
  spillway backup spillway.tar --config /etc/spillway/spillway.yaml
  spillway backup spillway.tar --data /var/lib/spillway
  spillway backup spillway.tar --postgres postgres://spillway@db.example.com/spillway
  spillway backup - | zstd >spillway.tar.zst`,
	}
	var flags storageflags.Flags
	var tempDir string
	flags.RegisterPostgres(c.Flags())
	c.Flags().StringVar(&tempDir, "temp-dir", "", "with --postgres, the `folder` for a copy of the records (default: the system's temporary folder)")
	servercmd.AddConfigFlag(env, c, "back up the server that has this configuration `file`", func(s *servercmd.ConfiguredServer, _ []string) error {
		return s.ApplyStorageAndServer(c.Context(), env, c.Flags())
	})
	return withBackupFlags(env, func(ctx context.Context, r *backupRun) (err error) {
		var storage *fleet.Storage
		if c.Flags().Changed("postgres") || !c.Flags().Changed("endpoint") {
			storage, err = storageflags.Shared(env, c, &flags)
		}
		switch {
		case err != nil:
			return err
		case storage == nil && c.Flags().Changed("temp-dir"):
			return exit.Usagef("--temp-dir: only with --postgres")
		case storage == nil:
			if err = runBackup(ctx, env, r, r.create); err == nil && r.folderInUse {
				env.Notify("a server is running on %s, so the backup lacks what it accepts from now on; to move the server, stop it and back up again", r.data)
			}
			return err
		case c.Flags().Changed("endpoint"):
			return exit.Usagef("--endpoint: cannot be used with --postgres")
		}
		return runBackup(ctx, env, r, func(ctx context.Context, w io.Writer) (string, *backup.Summary, error) {
			sum, err := fleet.Backup(ctx, *storage, w, tempDir)
			return storage.String(), sum, err
		})
	}, "", c)
}

func withBackupFlags(env *app.Env, do func(context.Context, *backupRun) error, folder string, c *cobra.Command) *cobra.Command {
	var r backupRun
	c.Flags().StringVar(&r.data, "data", folder, "data `folder` (or "+app.EnvData+")")
	c.Flags().BoolVar(&r.aws, "aws", false, "explain how to restore data on AWS")
	c.Flags().Lookup("aws").Hidden = true
	r.Register(c)
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		switch {
		case r.aws:
			return exit.Usagef("%s is for data folders and PostgreSQL; %s", c.Name(), backupsOnAWS())
		case r.data == "" && c.Flags().Changed("data"):
			return exit.Usagef("--data: is empty")
		}
		r.file, r.dataGiven = args[0], storageflags.NamedFolder(env, c, &r.data)
		if r.Config, err = app.Configure(env.Globals, env.LookupEnv); err != nil {
			return err
		}
		return do(c.Context(), &r)
	}
	return env.WithArgs(c)
}

// backupSource writes a backup to w, and returns the name of the storage or server that it came from.
type backupSource func(ctx context.Context, w io.Writer) (from string, sum *backup.Summary, err error)

func runBackup(ctx context.Context, env *app.Env, r *backupRun, create backupSource) error {
	if storageflags.IsBucketURL(r.file) {
		return exit.Usagef("backup writes a file; to back up to a bucket, start the server with --backup-to")
	}
	if slices.Contains([]string{".gz", ".tgz", ".zst", ".tzst", ".xz", ".txz", ".bz2", ".lz4", ".zip"}, strings.ToLower(filepath.Ext(r.file))) {
		return exit.Usagef("%s: backups are not compressed: name the file .tar, or use a pipe, as in: spillway backup - | gzip >spillway.tar.gz", r.file)
	}
	done := backupResult{To: r.file}
	write := func(w io.Writer) (err error) {
		if app.IsTerminal(w) {
			return exit.Usagef("cannot write a backup to a terminal: specify a file or use a pipe")
		}
		defer r.showProgress(env).End()
		done.From, done.Summary, err = create(ctx, io.MultiWriter(r, w))
		return err
	}
	if r.file != "-" && r.file != os.Stdout.Name() {
		earlier, statErr := os.Stat(r.file)
		if err := saveBackup(r.file, write); err != nil {
			return err
		}
		if statErr == nil && earlier.Mode().IsRegular() && earlier.Size() > 0 {
			env.Notify("replaced the earlier backup in %s, which was written at %s", r.file, earlier.ModTime().Format(time.RFC3339))
		}
		return r.printSummary(env.Stdout, done)
	}
	if f, ok := env.Stdout.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			_ = f.Chmod(0o600) // may fail: the shell created the file, possibly as another user
		}
	}
	if err := write(env.Stdout); err != nil {
		return err
	}
	return r.printSummary(env.Stderr, done)
}

// saveBackup writes to a temporary file and renames it once it is complete and durable. It writes directly to a device
// or a named pipe.
func saveBackup(path string, write func(io.Writer) error) error {
	switch info, err := os.Stat(path); {
	case err != nil:
	case !info.Mode().IsRegular():
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		return errors.Join(write(f), f.Close())
	case info.Size() > 0 && !isBackup(path):
		return &queue.Error{Op: "back up to", Subject: path, Kind: queue.KindExists, Message: "the file is not a backup, so it is not overwritten: use another name"}
	}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	dir := filepath.Dir(path)
	if _, err := os.Stat(dir); err != nil {
		return err // unlike the next error, it does not name a temporary file
	}
	f, err := os.CreateTemp(dir, filepath.Base(path)+".*.partial") // mode 0600
	if err != nil {
		return err
	}
	return osfile.Replace(path, f, write)
}

func isBackup(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close() //nolint:errcheck // it was only read
	start, _ := io.ReadAll(io.LimitReader(f, int64(len(backup.Magic))))
	return string(start) == backup.Magic
}

// create writes a backup to w. It reads the data folder directly if the user named one and no server is using it.
// Otherwise it downloads the backup from the server.
func (r *backupRun) create(ctx context.Context, w io.Writer) (from string, sum *backup.Summary, err error) {
	if !r.dataGiven { // a folder in the default location may be stale: the server may use another one
		sum, err = r.fetch(ctx, nil, w)
		if e := new(net.OpError); errors.As(err, &e) && e.Op == "dial" {
			err = &queue.Error{Op: "back up", Kind: queue.KindUnavailable, Message: "no server at " + r.Endpoint + " : specify the server with --endpoint, or a folder with --data"}
		}
		return r.Endpoint, sum, err
	}
	sum, callErr := local.Backup(ctx, r.data, w)
	if !queue.Is(callErr, queue.KindUnavailable) || r.copied.Load() > 0 {
		return r.data, sum, callErr
	}
	r.folderInUse = true
	dir, err := filepath.Abs(r.data)
	if err == nil {
		sum, err = r.fetch(ctx, url.Values{"folder": {dir}}, w)
	}
	if e := new(net.OpError); errors.As(err, &e) && e.Op == "dial" {
		err = fmt.Errorf("%w; if a server is using it, specify that server with --endpoint (there is none at %s)", callErr, r.Endpoint)
	}
	return r.data, sum, err
}

// fetch downloads a backup from the server to w, and verifies it while copying.
func (r *backupRun) fetch(ctx context.Context, query url.Values, w io.Writer) (*backup.Summary, error) {
	unsupported := exit.Usagef("%s cannot create backups: %s", r.Endpoint, backupsOnAWS())
	if r.Signs() {
		return nil, unsupported
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(r.Timeout, func() { cancel(context.DeadlineExceeded) })
	defer silence.Stop()
	resp, err := r.Post(ctx, "/backup?"+query.Encode())
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close() //nolint:errcheck // it was only read
	if resp.StatusCode == http.StatusOK {
		return backup.Read(ctx,
			bufio.NewReaderSize(&backupStream{from: resp.Body, to: w, silence: silence, timeout: r.Timeout}, 256<<10), nil)
	}
	var failure wire.ErrorAnswer
	switch {
	case resp.StatusCode == http.StatusNotFound:
		return nil, unsupported
	case json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&failure) != nil || failure.Error.Code == "":
		return nil, fmt.Errorf("back up: %s responded with %s", r.Endpoint, resp.Status)
	}
	return nil, failure.Error.Err("back up")
}

// backupStream copies a response body as it is read. Only time spent waiting for the server counts toward the timeout.
type backupStream struct {
	from    io.Reader
	to      io.Writer
	silence *time.Timer
	timeout time.Duration
}

func (s *backupStream) Read(b []byte) (int, error) {
	s.silence.Reset(s.timeout)
	n, err := s.from.Read(b)
	s.silence.Stop()
	if _, err := s.to.Write(b[:n]); err != nil {
		return 0, err
	}
	if err == nil || errors.Is(err, io.EOF) || errors.Is(err, context.DeadlineExceeded) {
		return n, err
	}
	return n, &queue.Error{
		Op: "back up", Kind: queue.KindUnavailable,
		Message: fmt.Sprintf("the backup is incomplete because the server closed the connection (%v): see the server's log", err),
	}
}
