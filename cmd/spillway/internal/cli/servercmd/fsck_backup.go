package servercmd

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/pkg/local"
)

// verifyFlags are the flags of `spillway fsck --backup`.
type verifyFlags struct {
	backup, tempDir string
	point           pointFlags
}

func (v *verifyFlags) register(c *cobra.Command) {
	c.Flags().StringVar(&v.backup, "backup", "", "verify the `backup` in a file, on standard input (-) or at s3://BUCKET/PREFIX by restoring it")
	c.Flags().StringVar(&v.tempDir, "temp-dir", "", "with --backup, the `folder` in which to restore it (default: the system's temporary folder)")
	v.point.register(c.Flags())
}

// verifiedBackup describes the state that `spillway fsck --backup` has restored.
type verifiedBackup struct {
	Time       string  `json:"time"`
	AgeSeconds float64 `json:"age_seconds"`
}

// verifyBackup restores a backup into a temporary folder, and checks that folder with all bodies.
func verifyBackup(ctx context.Context, env *app.Env, c *cobra.Command, checkStorage CheckFunc, f *fsckFlags) (err error) {
	if f.verify.backup == "" {
		return exit.Usagef("--backup: is empty")
	}
	if err := rejectFlags(c.Flags(), "cannot be used with --backup", "data", "postgres", "aws", "endpoint", "repair"); err != nil {
		return err
	}
	r := &backupRun{file: f.verify.backup, ProgressFlags: f.ProgressFlags}
	if r.Config, err = app.Configure(env.Globals, env.LookupEnv); err != nil {
		return err
	}
	f.storage.usesBackup = isBucketURL(r.file)
	if _, err := sharedStorage(env, c, &f.storage); err != nil { // reads the variables of the bucket's store
		return err
	}
	source, err := openRestoreSource(ctx, env, c.Flags(), r, &f.storage, f.verify.point)
	if err != nil {
		return err
	}
	defer source.close()
	bar := r.showProgress(env)
	dir, err := fleet.Unpack(ctx, source.restore, f.verify.tempDir)
	bar.End()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	at, age := formatRestoreTime(source.stateTime()), ageOf(source.stateTime())
	out := newFsckOutput(&r.Config, env.Stdout)
	out.all.Checked, out.all.Backup = r.file, &verifiedBackup{Time: at, AgeSeconds: age.Seconds()}
	if f.Shown(env, false) {
		bar = app.StartProgress(env.Stderr, -1, false, out.state)
	}
	out.all.Summary, err = checkStorage(ctx, ServerOptions{Options: local.Options{Dir: dir}}, fsck.Options{Data: true}, func(string) {}, out)
	bar.End()
	if err != nil {
		return err
	}
	err = r.PrintResult(env.Stdout, &out.all, func() string {
		return out.end() + fmt.Sprintf("%s has the state of %s (%s)\n", r.file, at, render.RelativeTime(age))
	})
	// Wasted space is no failure: a backup has the objects that its server had not deleted yet.
	if err == nil && out.all.Summary.Harm > 0 {
		return &exit.SilentError{Code: exit.Failure}
	}
	return err
}
