package servercmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/storageflags"
	"github.com/spillway-mq/spillway/internal/aws/backupbucket"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// backupFlags configure the continuous backup of a data folder.
type backupFlags struct {
	to       string
	history  units.Duration
	takeOver bool
}

func (f *backupFlags) register(fs *pflag.FlagSet) {
	fs.StringVar(&f.to, "backup-to", "", "back up the data folder about once a second to this `URL`, as in s3://BUCKET/PREFIX")
	f.history = units.NewDuration(local.DefaultBackupHistory)
	fs.Var(&f.history, "backup-history", "how far back a time can be restored from --backup-to; at least 1h")
	fs.BoolVar(&f.takeOver, "backup-take-over", false,
		"start although --backup-to has the backup of another data folder, and delete that backup when it is older than --backup-history")
}

// validate rejects the flags on other storage than a data folder. It comes before the checks of that storage, whose
// errors would mislead.
func (f *backupFlags) validate(s storageflags.Selection, testMode bool) error {
	var other string
	switch _, set := s.LookupEnv(setting.Variable("backup-to")); {
	case f.to == "" && (set || s.Has("backup-to")): // an unset shell variable must not turn the backup off
		return exit.Usagef("--backup-to: is empty; specify a URL, or omit the setting and %s", setting.Variable("backup-to"))
	case f.to == "" && s.Has("backup-history"):
		return exit.Usagef("--backup-history: only with --backup-to")
	case f.to == "" && f.takeOver:
		return exit.Usagef("--backup-take-over: only with --backup-to")
	case f.to == "":
		return nil
	case f.history.D < local.MinBackupHistory:
		return exit.Usagef("--backup-history: must be at least 1h, not %s", f.history.D.Round(time.Millisecond))
	case testMode:
		other = "--test-mode, which keeps all data in memory"
	case s.Has("postgres"):
		other = "--postgres or its variable; use the database's own backups, or spillway backup"
	case s.AWS:
		other = "--aws; use the point-in-time recovery of the table and the versions in the bucket"
	default:
		return nil
	}
	return exit.Usagef("--backup-to: applies only to a data folder, and cannot be used with %s", other)
}

// options returns the backup that the flags describe, without looking up credentials or contacting the bucket.
func (f *backupFlags) options(s storageflags.Selection) (local.ContinuousBackup, error) {
	if f.to == "" {
		return local.ContinuousBackup{}, nil
	}
	bucket, err := backupbucket.OpenLazily(f.to, s.BackupStore(s.FlagSet))
	if err != nil {
		return local.ContinuousBackup{}, exit.Usagef("--backup-to: %v", err)
	}
	return local.ContinuousBackup{Bucket: bucket, History: f.history.D, TakeOver: f.takeOver}, nil
}

// bucketCheckTimeout is how long serve --check waits for the credentials and the bucket.
const bucketCheckTimeout = 30 * time.Second

// checkBackup is the part of serve --check that concerns the bucket. It is stricter than a start with data, which must work
// during an outage. hasData is set if the check has found the data folder, or knows that there is none yet.
func checkBackup(ctx context.Context, env *app.Env, cfg *serverConfig, hasData bool) error {
	o, to := &cfg.options, cfg.flags.backup.to
	if o.Backup.Bucket == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, bucketCheckTimeout)
	defer cancel()
	switch err := o.Backup.CheckBucket(ctx, o.Dir); {
	case !hasData && queue.Is(err, queue.KindExists):
		env.Notify("%s has a backup, so a server starts only on the folder that it belongs to; to check that, name the folder with --data", to)
	case !hasData && queue.CodeOf(err) == queue.CodeUnauthorized: // as in CI
		env.Notify("%s was not checked, because this machine has neither the data nor credentials: %v", to, err)
	case err != nil && hasData && !storageflags.HasRecords(o.Dir) && !queue.Is(err, queue.KindExists):
		return fmt.Errorf("the backup would not work, and a server on an empty folder does not start until it can read the bucket: %w", err)
	case err != nil:
		return fmt.Errorf("the backup would not work: %w", err)
	case isDrill(o.Backup, o.Dir):
		env.Notify("the data folder was restored for a drill, so nothing would be shipped to %s", to)
	case o.Backup.TakeOver:
		env.Notify("a start takes over any backup in %s, and deletes it when it is older than the history", to)
	}
	return nil
}

func isDrill(backup local.ContinuousBackup, dir string) bool {
	return bucketbackup.IsDrillOf(backup.Bucket, dir)
}
