package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/fsckreport"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// VerifyFlags are the flags of `spillway fsck --backup`.
type VerifyFlags struct {
	Backup, tempDir string
	point           pointFlags
}

// Register defines the flags.
func (v *VerifyFlags) Register(c *cobra.Command) {
	c.Flags().StringVar(&v.Backup, "backup", "", "verify the `backup` in a file, on standard input (-) or at s3://BUCKET/PREFIX by restoring it")
	c.Flags().StringVar(&v.tempDir, "temp-dir", "", "with --backup, the `folder` in which to restore it (default: the system's temporary folder)")
	v.point.register(c.Flags())
}

// Verify restores a backup into a temporary folder, and checks that folder with all bodies. Without --time, it also
// verifies the history of a backup in a bucket.
func Verify(
	ctx context.Context, env *app.Env, c *cobra.Command, checkStorage servercmd.CheckFunc, f *VerifyFlags, storage *storageflags.Flags, progress app.ProgressFlags,
) (err error) {
	if f.Backup == "" {
		return exit.Usagef("--backup: is empty")
	}
	if err := app.RejectFlags(c.Flags(), "cannot be used with --backup", "data", "postgres", "aws", "endpoint", "repair"); err != nil {
		return err
	}
	r := &backupRun{file: f.Backup, ProgressFlags: progress}
	if r.Config, err = app.Configure(env.Globals, env.LookupEnv); err != nil {
		return err
	}
	storage.UsesBackup = storageflags.IsBucketURL(r.file)
	if _, err := storageflags.Shared(env, c, storage); err != nil { // reads the variables of the bucket's store
		return err
	}
	source, err := openRestoreSource(ctx, env, c.Flags(), r, storage, f.point, restoreMode{allowMissing: true, verifyOnly: true})
	if err != nil {
		return err
	}
	defer source.close()
	bar := r.showProgress(env)
	dir, err := fleet.Unpack(ctx, source.restore, f.tempDir)
	if err == nil {
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	}
	var damage []bucketbackup.Damage
	if bucket, ok := source.(*bucketSource); ok && bucket.want.Time == 0 {
		damage, err = verifyHistory(ctx, bucket, err)
	}
	bar.End()
	if e, ok := errors.AsType[*queue.Error](err); ok && e.Op == "restore" {
		e.Op = "verify" // the user has not asked for a restore
	}
	if err != nil {
		return err
	}

	at, age := formatRestoreTime(source.stateTime()), ageOf(source.stateTime())
	out := fsckreport.NewPrinter(&r.Config, env.Stdout)
	out.Result.Checked, out.Result.Backup = r.file, &fsckreport.Backup{Time: at, AgeSeconds: age.Seconds()}
	bar = progress.StartSpinner(env, false, out.State)
	out.Result.Summary, err = checkStorage(ctx, servercmd.ServerOptions{Options: local.Options{Dir: dir}}, fsck.Options{Data: true}, func(string) {}, out)
	bar.End()
	if err != nil {
		return err
	}
	if bucket, ok := source.(*bucketSource); ok {
		if err := reportMissing(out, bucket.missing); err != nil {
			return err
		}
	}
	var remark string
	if len(damage) > 0 && out.Result.Summary.Harm == 0 {
		remark = ", which is intact; only earlier times are affected"
	}
	if err := reportDamage(out, damage); err != nil {
		return err
	}
	err = r.PrintResult(env.Stdout, &out.Result, func() string {
		return out.End() + fmt.Sprintf("%s has the state of %s (%s)%s\n", r.file, at, render.RelativeTime(age), remark)
	})
	// Wasted space is no failure: a backup has the objects that its server had not deleted yet.
	if err == nil && out.Result.Summary.Harm > 0 {
		return &exit.SilentError{Code: exit.Failure}
	}
	return err
}

// verifyHistory checks the files that the restore has not read. If the restore has failed because of damage, it adds all times
// that cannot be restored to restoreErr.
func verifyHistory(ctx context.Context, source *bucketSource, restoreErr error) ([]bucketbackup.Damage, error) {
	if restoreErr != nil && !errors.As(restoreErr, new(*bucketbackup.DamageError)) {
		return nil, restoreErr
	}
	damage, err := bucketbackup.VerifyHistory(stall.CountDownloads(ctx, &source.run.copied), source.bucket, source.want.Generation, source.restored)
	if restoreErr == nil {
		return damage, err
	}
	var times []string
	for _, d := range damage {
		times = append(times, d.Times())
	}
	if len(times) > 0 {
		err = errors.New("(the times that cannot be restored are those " + strings.Join(times, ", and ") + ")")
	}
	return nil, errors.Join(restoreErr, err)
}

// reportMissing adds what the restore has skipped. It counts as harm even if no message needs it, because a plain restore fails.
func reportMissing(out *fsckreport.Printer, names []string) error {
	for _, name := range names {
		out.Result.Summary.Harm++
		err := out.Found(&fsck.Finding{
			Kind: fsck.Missing, Text: name + " is missing or damaged in the backup", Effect: "this time cannot be restored completely",
			Remedy: "spillway restore names the last whole time, and restores everything else with --allow-missing",
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// reportDamage adds the damage in the history to the findings of the restored state.
func reportDamage(out *fsckreport.Printer, damage []bucketbackup.Damage) error {
	for _, d := range damage {
		times := fsckreport.UnrestorableTimes{Generation: d.Generation, From: formatRestoreTime(d.From.Time())}
		if d.Until != 0 {
			times.Until = formatRestoreTime(d.Until.Time())
		}
		out.Result.Backup.Unrestorable = append(out.Result.Backup.Unrestorable, times)
		out.Result.Summary.Harm++
		err := out.Found(&fsck.Finding{
			Kind: fsck.Corrupt, Text: d.Problem, Effect: "the times " + d.Times() + " cannot be restored",
			Remedy: "recover the file from a version or a copy of the bucket, or wait until these times leave the history",
		})
		if err != nil {
			return err
		}
	}
	return nil
}
