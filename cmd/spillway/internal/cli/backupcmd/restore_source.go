package backupcmd

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/aws/backupbucket"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// restoreSource is a backup in a file or in a bucket, which can be restored once.
type restoreSource interface {
	// restore is a fleet.Source.
	restore(ctx context.Context, dir string) error
	// stateTime and printRestored describe a restore that has succeeded.
	stateTime() time.Time
	printRestored(w io.Writer, to string) error
	close()
}

// pointFlags select a restore point of a backup in a bucket.
type pointFlags struct{ time, generation string }

func (p *pointFlags) register(fs *pflag.FlagSet) {
	fs.StringVar(&p.time, "time", "",
		"for a stack or a backup in a bucket, the `time` to restore, such as 2026-01-31T12:00:00Z, or 15m for that long ago (default for a backup: the newest)")
	fs.StringVar(&p.generation, "generation", "", "for a bucket to which two servers have shipped, the `ID` of the generation to restore")
}

// selection rejects an empty --time, because an unset shell variable must not select the newest state.
func (p *pointFlags) selection(fs *pflag.FlagSet, now time.Time) (local.RestoreSelection, error) {
	want := local.RestoreSelection{Generation: p.generation}
	if !fs.Changed("time") {
		return want, nil
	}
	at, err := units.ParseTime(p.time, now)
	switch {
	case err != nil:
		return want, exit.Usagef("--time: %v", err)
	case at.After(now):
		return want, exit.Usagef("--time: %s is in the future; omit --time to restore the newest state", formatRestoreTime(at))
	}
	want.Time = max(queue.MillisOf(at), 1) // 0 would select the newest
	return want, nil
}

// formatRestoreTime keeps the milliseconds, so that --time selects the same state with the result.
func formatRestoreTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z07:00") }

// openRestoreSource opens the backup that r.file names. It makes no request to a bucket.
func openRestoreSource(
	ctx context.Context, env *app.Env, fs *pflag.FlagSet, r *backupRun, flags *storageflags.Flags, point pointFlags, mode restoreMode,
) (restoreSource, error) {
	if storageflags.IsBucketURL(r.file) {
		want, err := point.selection(fs, time.Now())
		if err != nil {
			return nil, err
		}
		bucket, err := backupbucket.Open(ctx, r.file, flags.BackupStore(fs))
		return &bucketSource{bucket: bucket, run: r, want: want, mode: mode}, err
	}
	if err := app.RejectFlags(fs, "only with a backup in a bucket", "time", "generation"); err != nil {
		return nil, err
	}
	source := &fileSource{run: r, mode: mode, in: env.Stdin}
	if r.file != "-" {
		var err error
		if source.file, err = os.Open(r.file); err != nil {
			return nil, err
		}
		source.in = source.file
	}
	if app.IsTerminal(source.in) {
		source.close()
		return nil, exit.Usagef("cannot read a backup from a terminal: specify a file or use a pipe")
	}
	return source, nil
}

// fileSource is a backup in a file or on standard input.
type fileSource struct {
	run  *backupRun
	mode restoreMode
	in   io.Reader
	// file is nil for standard input.
	file    *os.File
	sum     *backup.Summary
	renewed local.RenewReport
}

func (s *fileSource) restore(ctx context.Context, dir string) (err error) {
	// Read through a separate pipe, so that a signal stops the restore and lets it clean up even while the input
	// blocks.
	piped, feed := io.Pipe()
	defer context.AfterFunc(ctx, func() { feed.CloseWithError(context.Cause(ctx)) })()
	go func() {
		_, err := io.Copy(io.MultiWriter(s.run, feed), s.in)
		feed.CloseWithError(err)
	}()
	s.sum, err = s.mode.restorer(&s.renewed).Restore(ctx, piped, dir)
	return errors.Join(err, piped.Close())
}

func (s *fileSource) stateTime() time.Time { return s.sum.Created }

func (s *fileSource) printRestored(w io.Writer, to string) error {
	r := struct {
		backupResult
		NewSegments local.RenewReport `json:"new_segments"`
	}{backupResult{s.run.file, to, s.sum}, s.renewed}
	return s.run.PrintResult(w, r, func() string { return r.describe("restored") + describeRenewal(s.renewed) })
}

func (s *fileSource) close() {
	if s.file != nil {
		_ = s.file.Close() // it was only read
	}
}
