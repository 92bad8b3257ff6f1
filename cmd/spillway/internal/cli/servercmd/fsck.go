package servercmd

import (
	"cmp"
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
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// CheckFunc checks the storage that o.Dir or o.Shared names directly, without a server. It calls notify with notices for
// the user before the check starts.
type CheckFunc func(ctx context.Context, o ServerOptions, options fsck.Options, notify func(string), sink fsck.Sink) (*fsck.Summary, error)

type fsckFlags struct {
	storage storageFlags
	// target is the storage to check. dataGiven reports whether the user named its folder.
	target    ServerOptions
	dataGiven bool
	options   fsck.Options
	verify    verifyFlags
	app.ProgressFlags
}

// defaultReadUnits is a third of what DynamoDB allows for one partition.
const defaultReadUnits = 1000

// FsckCommand returns `spillway fsck`.
func FsckCommand(env *app.Env, checkStorage CheckFunc) *cobra.Command {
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
				return verifyBackup(c.Context(), env, c, checkStorage, &f)
			}
			if err := rejectFlags(c.Flags(), "only with --backup", "time", "generation", "temp-dir"); err != nil {
				return err
			}
			if f.target.Shared, err = sharedStorage(env, c, &f.storage); err != nil {
				return err
			}
			f.dataGiven = f.target.Shared == nil && namedFolder(env, c, &f.target.Dir)
			return runFsck(c.Context(), env, checkStorage, &f)
		},
	}
	fs := c.Flags()
	fs.StringVar(&f.target.Dir, "data", "./spillway-data", "data `folder` (or "+app.EnvData+")")
	fs.BoolVar(&f.options.Data, "bodies", false, "also read all message bodies and verify their checksums")
	fs.BoolVar(&f.options.Repair, "repair", false, "repair what can be repaired, and discard damaged records")
	f.storage.registerPostgres(fs)
	f.storage.registerAWS(fs, "check a DynamoDB table and an S3 bucket instead of a folder")
	fs.IntVar(&f.options.ReadUnits, "read-units", defaultReadUnits, "with --aws, the maximum number of read units per second")
	addConfigFlag(env, c, "check the server that has this configuration `file`", func(s *configuredServer, _ []string) error {
		if fs.Changed("backup") {
			return s.applyBackupStore(fs, f.verify.backup)
		}
		return s.applyStorageAndServer(c.Context(), env, fs)
	})
	f.verify.register(c)
	f.Register(c)
	return c
}

// fsckResult is the JSON output of `spillway fsck`.
type fsckResult struct {
	// Checked is a folder, a server URL, a backup, or the names of shared storage.
	Checked  string          `json:"checked"`
	Findings []*fsck.Finding `json:"findings"`
	Summary  *fsck.Summary   `json:"summary"`
	Backup   *verifiedBackup `json:"backup,omitempty"`
}

func runFsck(ctx context.Context, env *app.Env, checkStorage CheckFunc, f *fsckFlags) error {
	c, err := app.Configure(env.Globals, env.LookupEnv)
	if err != nil {
		return err
	}
	if err := app.CheckRange("--read-units", f.options.ReadUnits, 1, 1_000_000); err != nil {
		return err
	}
	out := newFsckOutput(&c, env.Stdout)
	defer f.StartSpinner(env, false, out.state).End()
	out.all.Summary, err = checkDirectly(ctx, env, checkStorage, &c, f, out)
	if queue.Is(err, queue.KindCorrupt) && !f.target.usesPostgres() {
		out.all.Summary = &fsck.Summary{Harm: 1}
		err = out.Found(&fsck.Finding{
			Kind: fsck.Corrupt, Text: err.Error(), Effect: "a server would not start with this data",
			Remedy: "restore the data folder from a backup",
		})
	}
	if err != nil {
		return err
	}
	if !c.JSON {
		env.Notify("checked the data of %s", out.all.Checked)
	}
	if err := c.PrintResult(env.Stdout, &out.all, out.end); err != nil {
		return err
	}
	switch s := out.all.Summary; {
	case s.Harm > 0:
		return &exit.SilentError{Code: exit.Failure}
	case s.Room > 0:
		return &exit.SilentError{Code: exit.Partial}
	}
	return nil
}

// checkDirectly checks the data directly if it can, and otherwise asks the server.
func checkDirectly(
	ctx context.Context, env *app.Env, checkStorage CheckFunc, c *app.Config, f *fsckFlags, sink *fsckOutput,
) (*fsck.Summary, error) {
	o := f.target
	sink.all.Checked = o.where()
	if !f.storage.aws {
		f.options.ReadUnits = 0
	}
	if o.Shared == nil {
		if env.EndpointGiven() && !f.dataGiven {
			sink.all.Checked = c.Endpoint
			return checkOnServer(ctx, c, f.options, "", sink)
		}
	}
	notify := func(text string) { _, _ = fmt.Fprintln(env.Stderr, text) }
	sum, err := checkStorage(ctx, o, f.options, notify, sink)
	switch {
	case o.Shared != nil:
	case errors.Is(err, os.ErrNotExist) && !f.dataGiven:
		sink.all.Checked = c.Endpoint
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

// fsckOutput prints findings as they arrive, or collects them for the JSON output.
type fsckOutput struct {
	c      *app.Config
	w      io.Writer
	all    fsckResult
	latest atomic.Pointer[fsck.Summary]
	// advice is the effect and fix that the latest findings share. It is printed once, after the last of them.
	advice string
}

func newFsckOutput(c *app.Config, w io.Writer) *fsckOutput {
	return &fsckOutput{c: c, w: w, all: fsckResult{Findings: []*fsck.Finding{}}}
}

// Progress implements fsck.Sink.
func (o *fsckOutput) Progress(s *fsck.Summary) error {
	now := *s
	o.latest.Store(&now)
	return nil
}

// state returns the position and the text of the progress bar.
func (o *fsckOutput) state() (int64, string) {
	s := o.latest.Load()
	if s == nil {
		return 0, ""
	}
	return int64(s.Records + s.Objects), scannedText(s)
}

func scannedText(s *fsck.Summary) string {
	text := fmt.Sprintf("%s and %s, %s", render.Plural(s.Records, "record"), render.Plural(s.Objects, "object"),
		units.FormatBytes(float64(s.Bytes)))
	if s.Again {
		text += ", second scan"
	}
	return text
}

// Found implements fsck.Sink.
func (o *fsckOutput) Found(f *fsck.Finding) error {
	if o.c.JSON {
		o.all.Findings = append(o.all.Findings, f)
		return nil
	}
	var where []string
	for _, part := range []struct{ name, value string }{{"topic", f.Topic}, {"subscription", f.Subscription}, {"segment", string(f.Segment)}} {
		if part.value != "" && (part.name != "segment" || f.First == "") {
			where = append(where, part.name+" "+part.value)
		}
	}
	switch {
	case f.Messages == 1 && f.First != "":
		where = append(where, "message "+f.First)
	case f.First != "":
		where = append(where, fmt.Sprintf("%s, %s to %s", render.MessageCount(f.Messages), f.First, f.Last))
	case f.Messages > 0:
		where = append(where, render.MessageCount(f.Messages))
	}
	if place := cmp.Or(f.File, f.Key); place != "" {
		where = append(where, place)
	}
	advice := fmt.Sprintf("%14s%s\n%14sfix: %s\n", "", f.Effect, "", render.Printable(f.Remedy))
	if f.Repaired {
		advice = fmt.Sprintf("%14srepaired\n", "")
	}
	if f.GaveUp != "" {
		advice = fmt.Sprintf("%14srepaired; gave up %s\n", "", render.Printable(f.GaveUp))
	}
	var b strings.Builder
	if o.advice != advice {
		b.WriteString(o.advice)
	}
	o.advice = advice
	fmt.Fprintf(&b, "%-12s  %s\n", f.Kind, render.Printable(f.Text))
	if len(where) > 0 {
		fmt.Fprintf(&b, "%14s%s\n", "", render.Printable(strings.Join(where, ", ")))
	}
	_, err := io.WriteString(o.w, b.String())
	return err
}

// end returns the summary of the text output.
func (o *fsckOutput) end() string {
	s := o.all.Summary
	text := fmt.Sprintf("%schecked %s in %s: %s\n", o.advice, render.MessageCount(s.Messages), render.Plural(s.Topics, "topic"), scannedText(s))
	other := ""
	if s.Young > 0 {
		other = "else "
		text += fmt.Sprintf("nothing refers to %s (%s), but they are too recent to classify: "+
			"fsck reports them if they are still unreferenced after %s\n",
			render.Plural(s.Young, "object"), units.FormatBytes(float64(s.YoungBytes)), s.YoungUntil.Local().Format(time.RFC3339))
	}
	if s.Harm+s.Room == 0 {
		return text + "nothing " + other + "is wrong\n"
	}
	return text + fmt.Sprintf("%s of lost or wrong data, %s of wasted space\n", render.Plural(s.Harm, "finding"),
		render.Plural(s.Room, "finding"))
}
