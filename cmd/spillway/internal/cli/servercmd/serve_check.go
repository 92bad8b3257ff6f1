package servercmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/topiccmd"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/server/fleet"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReadRecordsFunc calls read with the records of the storage that o.Dir or o.Shared names, even while a server is using
// it.
type ReadRecordsFunc func(ctx context.Context, o ServerOptions, read func(dryrun.Records) error) error

// checkServer implements serve --check: it applies the file to a throwaway copy of the data.
//
// A file is often checked on a machine without the data, such as in CI. Unreadable data is therefore an error only if
// the command line or the environment names it. Otherwise the file is checked on its own, and the output says so.
func checkServer(ctx context.Context, env *app.Env, readRecords ReadRecordsFunc, cfg *serverConfig) error {
	o := &cfg.options
	if err := o.validate(); err != nil {
		return err
	}
	if err := o.Config().TLS.Check(o.Logger); err != nil {
		return err
	}
	if err := cfg.declared.ValidateTargets(o.Triggers); err != nil {
		return err
	}
	if dir := filepath.Dir(cfg.flags.addressFile); !isFolder(dir) {
		o.Logger.Warn("the folder of address-file does not exist; create it before you start the server", "folder", dir)
	}
	if len(o.Outboxes.URLs) > 0 {
		env.Notify("the outbox databases were not contacted; check each with spillway outbox status URL")
	}
	if warning := cfg.dataFolderWarning(); warning != "" {
		env.Warn(warning)
	}
	cfg.declared.LogNotices(o.Logger)
	compared, empty := false, o.TestMode
	compare := func(records dryrun.Records) error {
		compared = true
		if err := checkBackup(ctx, env, cfg, true); err != nil {
			return err
		}
		if !empty && needsStamp(ctx, records) {
			env.Notify("a start changes the data to format %d, which older versions refuse; make a backup first if you may roll back", storeformat.Writes)
		}
		options := o.reconcileOptions()
		options.Warn = func(_ reconcile.Item, warning string) { env.Warn(warning) }
		err := cfg.declared.DryRun(ctx, records, options, func(summary string, consequences []string) {
			printPlanned(env, summary, consequences)
		})
		if err == nil {
			err = reportResult(ctx, env, records, o, cfg.declared)
		}
		if err == nil && cfg.flags.config != "" {
			err = reportRemoved(ctx, env, records, o, cfg.declared)
		}
		return env.NotifyOnSuccess(err, "the configuration is valid for the data in %s", o.Where())
	}
	if o.TestMode {
		if err := cmp.Or(server.RejectDataFolder(o.Dir), cfg.declared.ValidateAsNew()); err != nil {
			return err
		}
		return compare(dryrun.NoRecords())
	}
	err := readRecords(ctx, *o, compare)
	noData := o.Shared == nil && queue.Is(err, queue.KindNotFound) && errors.Is(err, os.ErrNotExist) || errors.Is(err, fleet.ErrNoData)
	switch {
	case compared, queue.Is(err, queue.KindCorrupt), queue.Is(err, queue.KindConflict):
		return err
	case cfg.flags.storageNamed && !noData:
		return fmt.Errorf("the configuration cannot be compared with the data: %w", err)
	case cfg.flags.storageNamed:
		if err := cfg.declared.ValidateAsNew(); err != nil { // its errors are more specific
			return err
		}
		env.Notify("there is no data in %s yet, so the server would start empty", o.Where())
		empty = true
		return compare(dryrun.NoRecords())
	}
	if noData {
		return checkWithoutData(ctx, env, cfg, "there is none in "+o.Where()+" yet")
	}
	return checkWithoutData(ctx, env, cfg, exit.Line(err, ""))
}

// checkWithoutData checks the file on its own. reason says why the data was not read.
func checkWithoutData(ctx context.Context, env *app.Env, cfg *serverConfig, reason string) error {
	o := &cfg.options
	needsData, err := cfg.declared.ValidateWithoutData(ctx, o.reconcileOptions(), o.Logger)
	if err != nil {
		return err
	}
	if err := checkBackup(ctx, env, cfg, false); err != nil {
		return err
	}
	if !needsData {
		env.Notify("the configuration is valid; it was not compared with the data: %s", reason)
		return nil
	}
	flag := "--data FOLDER"
	if o.UsesPostgres() {
		flag = "--postgres URL"
	} else if o.Shared != nil {
		flag = "--aws"
	}
	env.Notify("the check is incomplete, because the configuration was not compared with the data: %s", reason)
	env.Notify("a server without data would not start with this file: declare what it refers to, or check it against the data with %s", flag)
	return nil
}

// validateBeforeStamp finds the mistakes that would otherwise fail a start only after it has stamped the storage, which the
// previous version then refuses.
func validateBeforeStamp(ctx context.Context, readRecords ReadRecordsFunc, cfg *serverConfig) error {
	o, addressDir := &cfg.options, filepath.Dir(cfg.flags.addressFile)
	if o.TestMode || len(cfg.declared) == 0 && isFolder(addressDir) {
		return nil
	}
	var mistake error
	// The start itself sets up missing storage, waits for unavailable storage, and reports any other error.
	_ = readRecords(ctx, *o, func(records dryrun.Records) error {
		switch {
		case !needsStamp(ctx, records):
		case !isFolder(addressDir):
			mistake = exit.Usagef("--address-file: the folder %s does not exist", addressDir)
		default:
			mistake = cfg.declared.DryRun(ctx, records, o.reconcileOptions(), nil)
		}
		return nil
	})
	if errors.Is(mistake, reconcile.ErrAppliesOnce) || queue.Is(mistake, queue.KindUnavailable) || queue.Is(mistake, queue.KindThrottled) {
		return nil
	}
	return mistake
}

func needsStamp(ctx context.Context, records dryrun.Records) bool {
	needed, _ := storeformat.NeedsStamp(ctx, overlaymeta.New(records))
	return needed
}

func isFolder(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func printPlanned(env *app.Env, summary string, consequences []string) {
	env.Notify("a start or reload %s", summary)
	for _, line := range consequences {
		env.Notify("  %s", line)
	}
}

// reportResult logs the warnings that a start would log, and reports the existing triggers whose commands the new
// configuration does not define.
func reportResult(
	ctx context.Context, env *app.Env, records dryrun.Records, o *ServerOptions, declared reconcile.Declarations,
) error {
	c, err := declared.Preview(ctx, records, o.reconcileOptions())
	if err != nil {
		return err
	}
	declared.LogMissedDefaults(ctx, dryrun.New(records, dryrun.Options{}), o.reconcileOptions(), o.Logger)
	declared.LogWarnings(ctx, c, o.Logger)
	all, err := topiccmd.ListTriggers(ctx, c, nil)
	for _, t := range all {
		if _, known := o.Triggers.Commands[t.Command]; t.Command != "" && !known {
			env.Notify("after a start the trigger of %s/%s fails, because there is no trigger-command %q", t.Topic, t.Subscription, t.Command)
		}
	}
	return err
}

// reportRemoved reports what becomes of the settings that the file no longer declares.
func reportRemoved(ctx context.Context, env *app.Env, records dryrun.Records, o *ServerOptions, declared reconcile.Declarations) error {
	removed, err := declared.PreviewRemoved(ctx, records, o.reconcileOptions())
	for _, r := range removed {
		if summary := r.Summary(); summary != "" {
			printPlanned(env, summary+", which the file no longer declares", nil)
		}
		for _, line := range r.Warnings() {
			env.Warn(line)
		}
	}
	return err
}
