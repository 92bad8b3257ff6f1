package fleet

import (
	"context"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/jobs/cluster"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RaiseFormatLevel raises the format level of storage that may be in use. If it is interrupted, it can be repeated.
//
// Errors are Conflict while a registered server does not support the level, and those of Open and record.RaiseFormatLevel.
func RaiseFormatLevel(ctx context.Context, storage Storage, level record.FormatLevel) error {
	stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRepair})
	if err != nil {
		return err
	}
	defer stores.Close()
	if err := cluster.RequireSupport(ctx, stores.Meta, level, time.Now()); err != nil {
		return err
	}
	// Older programs are locked out before any server may write what they cannot read.
	if err := stores.lockOutOlderPrograms(ctx, level); err != nil {
		return err
	}
	return record.RaiseFormatLevel(ctx, stores.Meta, queue.NewIDs(nil), level)
}

// lockOutOlderPrograms raises the version of a PostgreSQL schema if the level calls for it. Programs from before
// record.FormatCheckedAtStart do not check the level when they start, but they do check that version.
func (s *Stores) lockOutOlderPrograms(ctx context.Context, level record.FormatLevel) error {
	if s.DB == nil || level < record.FormatCheckedAtStart {
		return nil
	}
	return s.DB.RaiseSchemaVersion(ctx)
}

// adoptFormatLevel prepares storage for servers of this version at its stored level, which it never raises. A new or restored
// database gets its level without RaiseFormatLevel, so older programs are locked out here.
func (s *Stores) adoptFormatLevel(ctx context.Context, logger *slog.Logger) error {
	level, err := record.ReadFormatLevel(ctx, s.Meta)
	if queue.Is(err, queue.KindCorrupt) {
		logger.Warn("the format level is damaged; run spillway fsck", "error", err)
		return nil // damage must not keep a server from starting
	}
	if err != nil {
		return err
	}
	if err := level.CheckSupported(); err != nil {
		return err
	}
	if step := rest.DescribeFormatLevel(level, s.DB != nil).Message; step != "" {
		logger.Warn(step)
	}
	return s.lockOutOlderPrograms(ctx, level)
}
