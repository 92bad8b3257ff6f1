package local

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RaiseFormatLevel allows servers to write the stored formats of a level to a data folder. Versions that do not support
// the level can then no longer use the folder: see docs/guides/upgrading.md. Start raises a folder to the latest level.
//
// Errors are NotFound if there is no data; Unavailable if the folder is in use; Corrupt if it needs a repair; and
// Invalid if the level is below the folder's, or unknown to this version.
func RaiseFormatLevel(ctx context.Context, dir string, level int) error {
	if err := rejectUnreadableCommits(dir); err != nil {
		return err
	}
	opened, err := openExisting(dir, false)
	if err != nil {
		return err
	}
	err = record.RaiseFormatLevel(ctx, opened.meta, queue.NewIDs(nil), record.FormatLevel(level))
	return errors.Join(err, opened.close())
}

// planFormatUpgrade makes the server call upgradeFormatLevel once it listens, so that a start that fails earlier leaves the
// folder usable by the previous version. The caller's Prepare follows, because it may need the new level.
func planFormatUpgrade(ctx context.Context, records meta.Store, config *server.Config) error {
	if level, err := record.ReadFormatLevel(ctx, records); err == nil && level >= record.FormatLatest {
		return level.CheckSupported()
	}
	prepare := config.Prepare
	config.Prepare = func(api http.Handler) error {
		if err := upgradeFormatLevel(ctx, records, config.Logger); err != nil || prepare == nil {
			return err
		}
		return prepare(api)
	}
	return nil
}

// upgradeFormatLevel raises a data folder to the latest format level. No older server shares the folder, and a rollback
// restores a backup. The only error is for a folder of a newer version: a server must also start with a full disk or a
// damaged level. logger may be nil.
func upgradeFormatLevel(ctx context.Context, records meta.Store, logger *slog.Logger) error {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	level, err := record.ReadFormatLevel(ctx, records)
	if err != nil {
		logger.Warn("cannot read the format level of the data folder; run spillway fsck", "error", err)
		return nil
	}
	if level >= record.FormatLatest {
		return level.CheckSupported()
	}
	if err := record.RaiseFormatLevel(ctx, records, queue.NewIDs(nil), record.FormatLatest); err != nil {
		logger.Warn("cannot raise the format level of the data folder, so some features are off; the next start tries again", "error", err)
		return nil
	}
	logger.InfoContext(auditlog.Mark(ctx), "raised the format level of the data folder; to return to an older version, restore a backup",
		"from", int(level), "to", int(record.FormatLatest))
	return nil
}

// rejectUnreadableCommits fails if opening the folder for writing would discard commits, which must not happen unreported.
func rejectUnreadableCommits(dir string) error {
	opened, err := openExisting(dir, true)
	if err != nil {
		return err
	}
	if len(opened.meta.RecoveryReport().Discarded) > 0 {
		err = &queue.Error{
			Op: "open data folder", Subject: dir, Kind: queue.KindCorrupt, Message: "the last commits are unreadable; run spillway fsck first",
		}
	}
	return errors.Join(err, opened.close())
}
